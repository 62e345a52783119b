//! Reserves the ports of a local cluster.

use super::LocalError;
use std::net::Ipv4Addr;
use tokio::net::TcpSocket;

/// Keeps the system from giving ports to other programs before their nodes start, and while they are down. Nodes can
/// still listen on the ports, because these sockets never do.
#[derive(Debug, Default)]
pub(super) struct Ports(Vec<TcpSocket>);

impl Ports {
    /// Reserves a free port on loopback, and returns its address.
    pub fn choose(&mut self) -> Result<String, LocalError> {
        let mut choose = || {
            let socket = TcpSocket::new_v4()?;
            socket.bind((Ipv4Addr::LOCALHOST, 0).into())?;
            // Set after the choice, so that the system cannot choose a port that is reserved already.
            socket.set_reuseaddr(true)?;
            let address = socket.local_addr()?;
            self.0.push(socket);
            Ok(address.to_string())
        };
        choose().map_err(LocalError::io("no free ports on 127.0.0.1"))
    }

    /// Reserves a given port. If another program takes it first, its node will say so.
    pub fn reserve(&mut self, address: &str) {
        let reserve = || {
            let socket = TcpSocket::new_v4().ok()?;
            socket.set_reuseaddr(true).ok()?;
            socket.bind(address.parse().ok()?).ok().map(|()| socket)
        };
        self.0.extend(reserve());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::{TcpListener, TcpStream};

    fn assert_only_a_node_can_take(address: &str) {
        let address = address.parse().unwrap();
        assert!(TcpSocket::new_v4().unwrap().bind(address).is_err(), "the system counts the port as taken");
        for _restart in 0..2 {
            assert!(TcpStream::connect(address).is_err());
            let _node = TcpListener::bind(address).unwrap();
        }
    }

    #[test]
    fn a_port_is_reserved_from_the_moment_it_is_chosen() {
        let (mut first, mut second) = (Ports::default(), Ports::default());
        let address = first.choose().unwrap();
        assert_only_a_node_can_take(&address);
        second.reserve(&address);
        drop(first);
        assert_only_a_node_can_take(&address);
    }
}
