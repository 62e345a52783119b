//! Whether an address can be reached from here, and if not, at which step it fails.

use std::io::ErrorKind;
use std::time::Duration;
use tokio::net::{TcpStream, lookup_host};
use tokio::time::timeout;

const PATIENCE: Duration = Duration::from_secs(5);

/// What is wrong, and what to do.
pub type Fault = (String, &'static str);

pub async fn connect(address: &str) -> Result<(), Fault> {
    let found: Vec<_> = match timeout(PATIENCE, lookup_host(address)).await {
        Ok(Ok(found)) => found.collect(),
        Ok(Err(error)) if error.kind() == ErrorKind::InvalidInput => {
            return Err((format!("{address} is not a valid address."), "Write it as HOST:PORT."));
        }
        _ => {
            return Err((
                format!("The host name in {address} does not resolve."),
                "Check its spelling, DNS and /etc/hosts.",
            ));
        }
    };
    let firewall = "Check that its machine is up, and that firewalls let this port through.";
    match timeout(PATIENCE, TcpStream::connect(&found[..])).await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused => Err((
            format!("Nothing is listening on {address}."),
            "Start the node there, or run `moso doctor` on its machine.",
        )),
        Ok(Err(error)) => Err((format!("{address} cannot be reached: {error}."), firewall)),
        Err(_) => Err((format!("{address} did not answer within {} s.", PATIENCE.as_secs()), firewall)),
    }
}

/// The faults of those addresses that cannot be reached.
pub async fn faults<'a>(addresses: impl IntoIterator<Item = &'a String>) -> Vec<Fault> {
    let tries = addresses.into_iter().map(|address| connect(address));
    futures::future::join_all(tries).await.into_iter().filter_map(Result::err).collect()
}
