"""An XRootD redirector and its data server, for HTTPS and root://. Prints the redirector's port.

usage: xrootd.py BIN FOLDER [PORT]     FOLDER may hold the data of an earlier server on PORT

BIN is what `install` prints. Run it with the Python that `../stores` prints. It needs `cc`, and as root `setpriv`.
The files are in FOLDER/data and the logs in FOLDER/run. For clients, FOLDER has ca.pem, certificates/, token,
proxy.pem, usercert.pem and userkey.pem. The script turns into the data server, and the redirector dies with it.
"""

import base64
import http.client
import json
import os
import sqlite3
import ssl
import subprocess
import time
import uuid
from contextlib import closing
from pathlib import Path
from typing import NoReturn
from urllib.parse import urlsplit

import certificates
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import padding, rsa
from launch import announce, arguments, become, fork, reserve

DAY = 24 * 3600
AUDIENCE = "https://wlcg.cern.ch/jwt/v1/any"
NOBODY = 65534

COMMON = """
all.export /
all.adminpath {run}
all.pidpath {run}
xrd.port {port}
xrd.protocol XrdHttp:{port} libXrdHttp.so
xrd.tls {folder}/hostcert.pem {folder}/hostkey.pem
xrd.tlsca certdir {folder}/certificates
xrootd.chksum adler32
http.header2cgi Authorization authz
"""

# A fixed redirect looks the same to a client as one from cmsd, which waits seconds for servers and for new files.
REDIRECTOR = """
oss.localroot {run}/empty
xrootd.redirect localhost:{data_port} /
xrootd.redirect localhost:{data_port} chksum chmod dirlist mkdir mv rm rmdir stat trunc
http.desthttps yes
"""

DATA = """
oss.localroot {folder}/data
xrootd.seclib libXrdSec.so
sec.protocol ztn
sec.protocol gsi -certdir:{folder}/certificates -cert:{folder}/hostcert.pem -key:{folder}/hostkey.pem \
-crl:ignore -gridmap:{run}/gridmap -gmapopt:usemap
http.gridmap {run}/gridmap
ofs.authorize
ofs.authlib ++ libXrdAccSciTokens.so config={run}/tokens.cfg
acc.authdb {run}/rights
"""

TOKENS = """
[Global]
audience = {audience}
onmissing = passthrough
[Issuer tests]
issuer = {issuer}
base_path = /
"""


def encode(content: bytes) -> str:
    return base64.urlsafe_b64encode(content).rstrip(b"=").decode()


def make_token(key: rsa.RSAPrivateKey, issuer: str) -> str:
    """A WLCG token that allows everything."""
    now = int(time.time())
    claims = {
        "wlcg.ver": "1.0",
        "iss": issuer,
        "sub": "bearer",
        "aud": AUDIENCE,
        "jti": str(uuid.uuid4()),
        "iat": now - 60,
        "nbf": now - 60,
        "exp": now + DAY,
        "scope": "storage.read:/ storage.create:/ storage.modify:/",
    }
    header = {"alg": "RS256", "typ": "JWT", "kid": "tests"}
    signed = ".".join(encode(json.dumps(part).encode()) for part in (header, claims))
    return f"{signed}.{encode(key.sign(signed.encode(), padding.PKCS1v15(), hashes.SHA256()))}"


def trust(run: Path, key: rsa.RSAPrivateKey, issuer: str) -> None:
    """Puts the issuer's key into the cache of SciTokens, which then does not ask the issuer for it."""
    modulus = encode(key.public_key().public_numbers().n.to_bytes(256, "big"))
    public = {"kty": "RSA", "alg": "RS256", "use": "sig", "kid": "tests", "n": modulus, "e": "AQAB"}
    until = int(time.time()) + 2 * DAY
    entry = json.dumps({"jwks": {"keys": [public]}, "next_update": until, "expires": until})
    (run / "scitokens").mkdir(exist_ok=True)
    with closing(sqlite3.connect(run / "scitokens/scitokens_cpp.sqllite")) as cache, cache:
        cache.execute("CREATE TABLE IF NOT EXISTS keycache (issuer text PRIMARY KEY NOT NULL, keys text NOT NULL)")
        cache.execute("INSERT OR REPLACE INTO keycache VALUES (?, ?)", (issuer, entry))
    (run / "tokens.cfg").write_text(TOKENS.format(audience=AUDIENCE, issuer=issuer))


def set_up(folder: Path, port: int) -> str:
    """Writes all but the servers' own configuration, and returns the token."""
    run = folder / "run"
    for path in (folder / "data", run / "empty"):
        path.mkdir(parents=True, exist_ok=True)
    certificates.make(folder)
    (run / "gridmap").write_text(f'"{certificates.USER_IN_GRID_FORM}" ann\n')
    (run / "rights").write_text("u ann / a\n")
    # The host's key lasts over a restart, so older tokens stay valid.
    key = serialization.load_pem_private_key((folder / "hostkey.pem").read_bytes(), None)
    assert isinstance(key, rsa.RSAPrivateKey)
    issuer = f"https://localhost:{port}"
    trust(run, key, issuer)
    token = make_token(key, issuer)
    certificates.write_secret(folder / "token", token.encode())
    # A killed server may still have the old library mapped.
    (run / "loopback.so").unlink(missing_ok=True)
    source = Path(__file__).with_name("loopback.c")
    subprocess.run(["cc", "-shared", "-fPIC", "-o", run / "loopback.so", source], check=True)
    return token


def serve(programs: Path, run: Path, name: str) -> NoReturn:
    command = [str(programs / "xrootd"), "-I", "v4", "-n", name, "-c", str(run / f"{name}.cfg")]
    if os.geteuid() == 0:
        # XRootD does not run as root. Its own -R would lose the signal on the parent's death, and the way to its
        # libraries and data if they are below a private folder. So the other user keeps the right to open files.
        user = [f"--reuid={NOBODY}", f"--regid={NOBODY}", "--clear-groups", "--pdeathsig=keep"]
        files = ["--inh-caps=+dac_override", "--ambient-caps=+dac_override", "--securebits=+no_setuid_fixup"]
        command = ["setpriv", *user, *files, *command]
    environment = {"LD_PRELOAD": str(run / "loopback.so"), "XDG_CACHE_HOME": str(run), "XRDNET_IDENTITY": "localhost"}
    become(command, environment, run / f"{name}.log")


def try_out(folder: Path, port: int, token: str) -> None:
    context = ssl.create_default_context(cafile=folder / "ca.pem")

    def put(port: int | None, body: bytes) -> http.client.HTTPResponse:
        with closing(http.client.HTTPSConnection("127.0.0.1", port, timeout=30, context=context)) as connection:
            connection.request("PUT", "/.ready", body, {"Authorization": f"Bearer {token}"})
            return connection.getresponse()

    reply = put(urlsplit(put(port, b"").headers["Location"]).port, b"ready")
    if reply.status not in (200, 201):
        raise OSError(f"PUT: {reply.status}")
    (folder / "data/.ready").unlink()


def main() -> None:
    programs, folder, port = arguments(__doc__)
    # XRootD refuses certificates that the group can write.
    os.umask(0o022)
    run, data_port = folder / "run", reserve()
    token = set_up(folder, port)
    for name, config, own in (("redirector", REDIRECTOR, port), ("data", DATA, data_port)):
        text = (COMMON + config).format(folder=folder, run=run, port=own, data_port=data_port)
        (run / f"{name}.cfg").write_text(text)
    if fork():
        serve(programs, run, "redirector")
    announce(port, lambda: try_out(folder, port, token), run)
    serve(programs, run, "data")


if __name__ == "__main__":
    main()
