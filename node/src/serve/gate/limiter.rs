//! Limits the connections of a port, in total and per address.

use super::{Gate, Reason};
use moso_base::limits::ACCEPT_PAUSE;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use tokio::net::{TcpListener, TcpStream};

#[derive(Default)]
struct Open {
    all: usize,
    /// Connections from this machine and those of authenticated workers are not counted here.
    of_address: BTreeMap<IpAddr, usize>,
}

/// Admits connections to a port.
pub struct ConnectionLimiter {
    gate: Arc<Gate>,
    connections_max: usize,
    per_address_max: usize,
    open: Mutex<Open>,
}

/// Permission for one connection, returned when dropped.
pub struct ConnectionPermit {
    limiter: Arc<ConnectionLimiter>,
    address: Mutex<Option<IpAddr>>,
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        self.exempt_from_address_limit();
        self.limiter.open.lock().all -= 1;
    }
}

impl ConnectionPermit {
    pub fn gate(&self) -> &Arc<Gate> {
        &self.limiter.gate
    }

    /// From now on, the connection counts only towards the port's total.
    pub fn exempt_from_address_limit(&self) {
        let Some(address) = self.address.lock().take() else { return };
        let mut open = self.limiter.open.lock();
        if let Some(count) = open.of_address.get_mut(&address) {
            *count -= 1;
            if *count == 0 {
                open.of_address.remove(&address);
            }
        }
    }
}

impl ConnectionLimiter {
    pub fn new(gate: Arc<Gate>, connections_max: usize, per_address_max: usize) -> Self {
        ConnectionLimiter { gate, connections_max, per_address_max, open: Mutex::default() }
    }

    pub fn connections(&self) -> usize {
        self.open.lock().all
    }

    /// Admits a connection from this address, or counts the refusal. Connections from this machine have no limit of
    /// their own.
    pub fn enter(self: &Arc<Self>, address: Option<IpAddr>) -> Result<ConnectionPermit, Reason> {
        let address = address.map(|address| address.to_canonical()).filter(|address| !address.is_loopback());
        let mut open = self.open.lock();
        let refused = match address {
            _ if open.all >= self.connections_max => Some(Reason::Connections),
            Some(address) if open.of_address.get(&address).is_some_and(|&n| n >= self.per_address_max) => {
                Some(Reason::Address)
            }
            _ => None,
        };
        if let Some(reason) = refused {
            self.gate.refusals.count(reason);
            return Err(reason);
        }
        open.all += 1;
        if let Some(address) = address {
            *open.of_address.entry(address).or_default() += 1;
        }
        Ok(ConnectionPermit { limiter: self.clone(), address: address.into() })
    }

    /// The next connection that is admitted. While the node is overloaded, connections take turns, so that a flood of
    /// them does not keep it from its work.
    pub async fn accept(self: &Arc<Self>, listener: &TcpListener) -> (TcpStream, ConnectionPermit) {
        loop {
            self.gate.pace.turn().await;
            let (stream, remote) = match listener.accept().await {
                Ok(accepted) => accepted,
                Err(error) => {
                    if affects_all(&error) {
                        tokio::time::sleep(ACCEPT_PAUSE).await;
                    }
                    continue;
                }
            };
            let Ok(permit) = self.enter(Some(remote.ip())) else { continue };
            // Otherwise the system would delay small replies. Fails only if the client has gone.
            let _ = stream.set_nodelay(true);
            return (stream, permit);
        }
    }
}

/// Whether the error prevents all connections for now, most likely for lack of file descriptors. Other errors concern a
/// single connection.
fn affects_all(error: &io::Error) -> bool {
    use io::ErrorKind::{ConnectionAborted, ConnectionRefused, ConnectionReset};
    !matches!(error.kind(), ConnectionAborted | ConnectionRefused | ConnectionReset)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limiter(connections: usize, per_address: usize) -> (Arc<Gate>, Arc<ConnectionLimiter>) {
        let gate = Gate::new(1 << 20);
        (gate.clone(), Arc::new(ConnectionLimiter::new(gate, connections, per_address)))
    }

    #[test]
    fn connections_are_counted_until_they_end() {
        let (gate, limiter) = limiter(3, 2);
        let address: IpAddr = "192.0.2.1".parse().unwrap();
        let first = limiter.enter(Some(address)).unwrap();
        let _second = limiter.enter(Some(address)).unwrap();
        assert_eq!(limiter.enter(Some(address)).err(), Some(Reason::Address));
        // The same address, as a socket for IPv4 and IPv6 writes it.
        assert_eq!(limiter.enter(Some("::ffff:192.0.2.1".parse().unwrap())).err(), Some(Reason::Address));
        let _third = limiter.enter(Some("192.0.2.2".parse().unwrap())).unwrap();
        assert_eq!(limiter.enter(Some("192.0.2.3".parse().unwrap())).err(), Some(Reason::Connections));
        drop(first);
        let again = limiter.enter(Some(address)).unwrap();
        assert_eq!((limiter.connections(), gate.refusals.counted(Reason::Address)), (3, 2));
        drop(again);
        assert_eq!(limiter.open.lock().of_address.len(), 2);
    }

    #[test]
    fn exempt_connections_count_only_towards_the_total() {
        let ((_gate, limiter), address) = (limiter(3, 1), "192.0.2.1".parse().ok());
        let exempt =
            [(); 2].map(|()| limiter.enter(address).inspect(ConnectionPermit::exempt_from_address_limit).unwrap());
        let _counted = limiter.enter(address).unwrap();
        assert_eq!(limiter.enter(address).err(), Some(Reason::Connections));
        drop(exempt);
        assert_eq!(limiter.enter(address).err(), Some(Reason::Address));
    }

    #[test]
    fn this_machine_has_no_limit_of_its_own() {
        let (_gate, limiter) = limiter(3, 1);
        let local: IpAddr = "127.0.0.5".parse().unwrap();
        let permits: Vec<_> = (0..3).map(|_| limiter.enter(Some(local)).unwrap()).collect();
        assert_eq!(limiter.enter(Some(local)).err(), Some(Reason::Connections));
        drop(permits);
        assert_eq!(limiter.connections(), 0);
    }
}
