//! Renews the certificates in an authority's folder.

use super::files::{public, read};
use super::{Authority, CaError, DAY, Result, failed, now};
use moso_client::login::Fingerprint;
use moso_credentials::certificate::Certificate;
use moso_credentials::token::{KeySet, SigningKey};
use moso_proto::health::CERTIFICATE_WARNING_MS;
use rcgen::KeyPair;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use serde::Serialize;
use std::path::{Path, PathBuf};

/// The nodes' certificates end in this many different weeks, so that an operator who has missed all warnings loses one
/// node and not the cluster.
const WEEKS: u32 = 5;
/// Shorter certificates are for those who renew them automatically.
const STAGGER_FROM_DAYS: u32 = 90;

/// For how many days a node's certificate is made, if the longest lasts `days`.
pub fn days_of(node: u32, days: u32) -> u32 {
    if days < STAGGER_FROM_DAYS { days } else { days - 7 * (node.saturating_sub(1) % WEEKS) }
}

/// The certificates of a text in PEM.
pub fn certificates_in(pem: &str) -> std::result::Result<Vec<Certificate>, String> {
    let read = |der: std::result::Result<CertificateDer<'_>, _>| match der {
        Ok(der) => Certificate::read(&der),
        Err(error) => Err(format!("{error}")),
    };
    CertificateDer::pem_slice_iter(pem.as_bytes()).map(read).collect()
}

#[derive(Clone, Debug, Serialize)]
pub struct Renewed {
    pub file: PathBuf,
    /// Unix time, ms.
    pub end_ms: u64,
}

impl Authority {
    /// By this, users who log in recognise the authority: the first, if its file has several.
    pub fn fingerprint(&self) -> Result<Fingerprint> {
        let first = CertificateDer::from_pem_slice(read(&self.ca())?.as_bytes());
        let unread = |error| CaError::new(format!("{}: {error}", self.ca().display()));
        Ok(Fingerprint::of(&first.map_err(unread)?))
    }

    /// Renews the certificates of all nodes and of the pages for the hosts that they have, and the authority's own if
    /// it would end about as soon. Nothing is changed unless all can be read.
    pub fn renew(&self, days: u32) -> Result<Vec<Renewed>> {
        let nodes = self.nodes()?.into_iter().map(|node| Ok((node, self.hosts_of(node)?)));
        let nodes = nodes.collect::<Result<Vec<_>>>()?;
        let web = self.pair("web").cert;
        let web = web.exists().then(|| first(&web)).transpose()?;
        if nodes.is_empty() && web.is_none() {
            let folder = self.folder.display();
            return Err(CaError::new(format!("{folder} has no certificates to renew: create one with `moso ca node`")));
        }
        self.check_token_key()?;
        let mut files = Vec::new();
        let needed_ms = (now() + DAY * days).as_millis() as u64 + CERTIFICATE_WARNING_MS;
        let own = self.own()?;
        // A clock that was ahead may have made it.
        if own.end_ms < needed_ms || own.start_ms > now().as_millis() as u64 {
            self.renew_own()?;
            files.push(self.ca());
        }
        for (node, hosts) in nodes {
            files.push(self.node(node, &hosts, days_of(node, days))?.cert);
        }
        if let Some(web) = web {
            files.push(self.web(&web.hosts, days)?.cert);
        }
        files.into_iter().map(|file| Ok(Renewed { end_ms: first(&file)?.end_ms, file })).collect()
    }

    /// Otherwise the nodes would refuse all renewed tokens.
    fn check_token_key(&self) -> Result<()> {
        let file = self.folder.join("token.key");
        let key = KeyPair::from_pem(&read(&file)?).map_err(failed)?;
        let id = SigningKey::ed25519(key.serialized_der(), key.public_key_raw()).map(|key| key.id().to_owned());
        match (id, KeySet::from_json(read(&self.token_keys())?.as_bytes())) {
            (Ok(id), Ok(keys)) if keys.has(&id) => Ok(()),
            _ => Err(CaError::new(format!(
                "{} does not contain the public key for {}: both files must come from the same CA",
                self.token_keys().display(),
                file.display()
            ))),
        }
    }

    /// The certificate of the key that signs. The file may also have others, while the authority is being replaced.
    fn own(&self) -> Result<Certificate> {
        use rcgen::PublicKeyData as _;
        let key = KeyPair::from_pem(&read(&self.folder.join("ca.key"))?).map_err(failed)?.subject_public_key_info();
        let trusted = certificates_in(&read(&self.ca())?).map_err(CaError::new)?;
        let missing = || {
            CaError::new(format!(
                "{} does not contain the certificate for ca.key: add it to the file",
                self.ca().display()
            ))
        };
        trusted.into_iter().filter(|one| one.key == key).max_by_key(|one| one.end_ms).ok_or_else(missing)
    }

    /// The hosts in a node's certificate.
    pub fn hosts_of(&self, node: u32) -> Result<Vec<String>> {
        Ok(first(&self.node_pair(node).cert)?.hosts)
    }

    /// The nodes that have a certificate in the folder, in the order of their numbers.
    pub fn nodes(&self) -> Result<Vec<u32>> {
        let entries = std::fs::read_dir(&self.folder);
        let entries = entries.map_err(|error| CaError::new(format!("{}: {error}", self.folder.display())))?;
        let number = |name: &str| name.strip_prefix("node-")?.strip_suffix(".pem")?.parse().ok();
        let mut nodes: Vec<u32> = entries.filter_map(|entry| number(entry.ok()?.file_name().to_str()?)).collect();
        nodes.sort_unstable();
        Ok(nodes)
    }

    /// With the same name and key, so that every copy of the old certificate still verifies the new ones. Other
    /// authorities in the file stay.
    fn renew_own(&self) -> Result<()> {
        const END: &str = "-----END CERTIFICATE-----";
        let key = KeyPair::from_pem(&read(&self.folder.join("ca.key"))?).map_err(failed)?;
        let renewed = self.ca_params().self_signed(&key).map_err(failed)?;
        let own = Certificate::read(renewed.der()).map_err(CaError::new)?.key;
        let before = read(&self.ca())?;
        let is_other = |pem: &&str| certificates_in(pem).is_ok_and(|found| found.iter().any(|one| one.key != own));
        let others = before.split_inclusive(END).filter(is_other).map(|pem| format!("{}\n", pem.trim()));
        public(&self.ca(), &(renewed.pem() + &others.collect::<String>()))
    }
}

fn first(path: &Path) -> Result<Certificate> {
    let found = certificates_in(&read(path)?).and_then(|all| all.into_iter().next().ok_or("no certificate".into()));
    found.map_err(|why| CaError::new(format!("cannot load {} ({why}): recreate it with `moso ca`", path.display())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_key_of_another_authority_is_refused() {
        let folders = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let [own, other] = [0, 1].map(|at| Authority::init(folders[at].path(), "grid").unwrap());
        own.node(1, &["a".into()], 1).unwrap();
        std::fs::copy(other.folder.join("token.key"), own.folder.join("token.key")).unwrap();
        assert!(own.renew(1).unwrap_err().to_string().contains("does not contain the public key"));
    }

    #[test]
    fn certificates_keep_their_hosts_and_end_in_different_weeks() {
        let folder = tempfile::tempdir().unwrap();
        let authority = Authority::init(folder.path(), "grid").unwrap();
        let hosts = ["a.example", "10.0.0.1", "fd00::1"].map(str::to_owned);
        let pairs = [1, 2].map(|node| authority.node(node, &hosts, 1).unwrap());
        let before = first(&authority.ca()).unwrap();
        let renewed = authority.renew(365).unwrap();
        assert_eq!(renewed.iter().map(|one| &one.file).collect::<Vec<_>>(), [&pairs[0].cert, &pairs[1].cert]);
        let days = |one: &Renewed| (one.end_ms + 3_600_000 - now().as_millis() as u64) / DAY.as_millis() as u64;
        assert_eq!(renewed.iter().map(days).collect::<Vec<_>>(), [365, 358]);
        assert_eq!(first(&pairs[1].cert).unwrap().hosts, hosts);

        assert_eq!(authority.renew(3_650).unwrap()[0].file, authority.ca());
        let after = certificates_in(&read(&authority.ca()).unwrap()).unwrap();
        assert_eq!(
            after.iter().map(|one| (&one.key, &one.subject)).collect::<Vec<_>>(),
            [(&before.key, &before.subject)]
        );
    }
}
