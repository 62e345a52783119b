"""A small grid: an authority, a certificate for localhost, one for a user, and the user's proxy."""

import hashlib
import ssl
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from ipaddress import IPv4Address
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import rsa
from cryptography.x509.oid import ExtendedKeyUsageOID

USER = "CN=ann,O=moso"
USER_IN_GRID_FORM = "/O=moso/CN=ann"

# RFC 3820's ProxyCertInfo with the policy "inherit all", for which `cryptography` has no type.
PROXY = x509.UnrecognizedExtension(
    x509.ObjectIdentifier("1.3.6.1.5.5.7.1.14"), bytes.fromhex("300c300a06082b06010505071501")
)


@dataclass
class Identity:
    certificate: x509.Certificate
    key: rsa.RSAPrivateKey

    def public(self) -> bytes:
        return self.certificate.public_bytes(serialization.Encoding.PEM)

    def private(self) -> bytes:
        form = serialization.PrivateFormat.TraditionalOpenSSL
        return self.key.private_bytes(serialization.Encoding.PEM, form, serialization.NoEncryption())


def issue(name: str, issuer: Identity | None, *extensions: x509.ExtensionType) -> Identity:
    """Without an issuer, the result is an authority."""
    key = rsa.generate_private_key(65537, 2048)
    signer = issuer.key if issuer else key
    subject = x509.Name.from_rfc4514_string(name)
    now = datetime.now(UTC)
    authority = issuer is None
    usage = x509.KeyUsage(
        digital_signature=True,
        content_commitment=False,
        key_encipherment=not authority,
        data_encipherment=False,
        key_agreement=False,
        key_cert_sign=authority,
        crl_sign=authority,
        encipher_only=False,
        decipher_only=False,
    )
    builder = (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer.certificate.subject if issuer else subject)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - timedelta(hours=1))
        .not_valid_after(now + timedelta(days=7))
        .add_extension(x509.BasicConstraints(ca=authority, path_length=None), critical=True)
        .add_extension(usage, critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
        .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(signer.public_key()), critical=False)
    )
    for extension in extensions:
        builder = builder.add_extension(extension, critical=extension is PROXY)
    return Identity(builder.sign(signer, hashes.SHA256()), key)


def hashed_name(certificate: x509.Certificate) -> str:
    """The file in which OpenSSL looks for an authority. Right for names that are short and in lower case."""
    digest = hashlib.sha1(certificate.subject.public_bytes()[2:]).digest()
    return f"{int.from_bytes(digest[:4], 'little'):08x}.0"


def write_secret(path: Path, content: bytes) -> None:
    """Grid programs refuse keys and tokens that others can read."""
    path.touch(mode=0o600)
    path.write_bytes(content)


def make(folder: Path) -> None:
    """Writes the certificates and keys, unless the folder has them."""
    if (folder / "ca.pem").exists():
        return
    authority = issue("CN=authority,O=moso", None)
    names = x509.SubjectAlternativeName([x509.DNSName("localhost"), x509.IPAddress(IPv4Address("127.0.0.1"))])
    host = issue("CN=localhost,O=moso", authority, names, x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH]))
    client = x509.ExtendedKeyUsage([ExtendedKeyUsageOID.CLIENT_AUTH])
    user = issue(USER, authority, client)
    proxy = issue(f"CN=1234567,{USER}", user, client, PROXY)
    for name, identity in (("host", host), ("user", user)):
        write_secret(folder / f"{name}cert.pem", identity.public())
        write_secret(folder / f"{name}key.pem", identity.private())
    write_secret(folder / "proxy.pem", proxy.public() + proxy.private() + user.public())
    (folder / "certificates").mkdir(mode=0o755, exist_ok=True)
    (folder / "certificates" / hashed_name(authority.certificate)).write_bytes(authority.public())
    (folder / "ca.pem").write_bytes(authority.public())


def server_context(folder: Path) -> ssl.SSLContext:
    """TLS for a server whose clients may come without a certificate, but not with a bad one."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(folder / "hostcert.pem", folder / "hostkey.pem")
    context.load_verify_locations(folder / "ca.pem")
    context.verify_mode = ssl.CERT_OPTIONAL
    context.verify_flags |= ssl.VERIFY_ALLOW_PROXY_CERTS
    return context


def subject(pem: str) -> str:
    """A certificate's DN as Apache writes it."""
    return str(x509.load_pem_x509_certificate(pem.encode()).subject.rfc4514_string())
