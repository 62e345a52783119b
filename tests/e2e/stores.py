"""Servers for the tests of data: Rucio with two sites, whose storages are folders, or S3. Prints its port.

usage: stores.py rucio FOLDER [PORT] | stores.py s3     FOLDER may hold the data of an earlier server on PORT

Two variables change Rucio, and must be the same at a restart:
  STORES_DOOR=HOST:PORT   an XRootD (see servers/xrootd.py) for two more sites: DOOR has root and davs, ROOTONLY root
  STORES_TLS=FOLDER       HTTPS with the certificates of that XRootD's folder, whose user may log in as root
"""

import logging
import os
import socket
import sys
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Any

from werkzeug.serving import BaseWSGIServer, make_server

sys.path.insert(0, str(Path(__file__).with_name("servers")))
import certificates

SITES = ("CERN", "BNL")
# The schemes of the sites at an XRootD, best first.
DOOR_SITES = {"DOOR": ("root", "davs"), "ROOTONLY": ("root",)}
DOOR = os.environ.get("STORES_DOOR")
TLS = os.environ.get("STORES_TLS")

CONFIG = """
[common]
logdir = {folder}
[database]
default = sqlite:///{folder}/rucio.db
[alembic]
cfg = {folder}/etc/alembic.ini
[policy]
permission = generic
schema = generic
lfn2pfn_algorithm_default = hash
[bootstrap]
userpass_identity = root
userpass_pwd = secret
userpass_email = root@localhost
x509_identity = {user}
[monitor]
enable_metrics = False
[client]
rucio_host = {scheme}://127.0.0.1:{port}
auth_host = {scheme}://127.0.0.1:{port}
auth_type = userpass
username = root
password = secret
account = root
auth_token_file_path = {folder}/token
"""

ALEMBIC = """
[alembic]
script_location = {migrations}
sqlalchemy.url = sqlite:///{folder}/rucio.db
[loggers]
keys = root
[handlers]
keys =
[formatters]
keys =
[logger_root]
handlers =
"""


def rucio_server(folder: Path, port: int) -> Callable[..., Any]:
    os.environ["RUCIO_HOME"] = str(folder)
    os.environ["RUCIO_CONFIG"] = str(folder / "etc/rucio.cfg")
    if not folder.exists():
        set_up(folder, port)
    from rucio.web.rest.flaskapi.v1.main import application

    return one_at_a_time(application)


def one_at_a_time(application: Callable[..., Any]) -> Callable[..., Any]:
    """Serves one request at a time. Rucio's usual databases queue concurrent transactions, but SQLite fails them."""
    lock = threading.Lock()

    def serve(environ: dict[str, Any], start_response: Callable[..., Any]) -> list[bytes]:
        with lock:
            reply = application(environ, start_response)
            try:
                # A list is read from the database while it is sent.
                return list(reply)
            finally:
                reply.close()

    return serve


def set_up(folder: Path, port: int) -> None:
    """Writes the configuration, and creates the database, the sites and scopes."""
    (folder / "etc").mkdir(parents=True)
    config = CONFIG.format(folder=folder, port=port, scheme="https" if TLS else "http", user=certificates.USER)
    if TLS:
        config += f"ca_cert = {Path(TLS).resolve()}/ca.pem\n"
    (folder / "etc/rucio.cfg").write_text(config)

    import rucio.db.sqla
    from rucio.common.types import InternalAccount, InternalScope
    from rucio.core.account_limit import set_local_account_limit
    from rucio.core.rse import add_protocol, add_rse
    from rucio.core.scope import add_scope
    from rucio.db.sqla.constants import DatabaseOperationType
    from rucio.db.sqla.session import db_session
    from rucio.db.sqla.util import build_database, create_base_vo, create_root_account

    migrations = Path(rucio.db.sqla.__file__).parent / "migrate_repo"
    (folder / "etc/alembic.ini").write_text(ALEMBIC.format(folder=folder, migrations=migrations))
    build_database()
    create_base_vo()
    create_root_account()
    with db_session(DatabaseOperationType.WRITE) as session:
        root = InternalAccount("root")
        for scope in ("user.me", "user.mock"):
            add_scope(InternalScope(scope), root, session)
        sites = {site: [storage(folder / site)] for site in SITES}
        if DOOR:
            for site, schemes in DOOR_SITES.items():
                sites[site] = [door(DOOR, site, scheme, rank) for rank, scheme in enumerate(schemes, 1)]
        for site, protocols in sites.items():
            rse = add_rse(site, session=session)
            for protocol in protocols:
                add_protocol(rse, protocol, session=session)
            set_local_account_limit(root, rse, -1, session)


def storage(folder: Path) -> dict[str, object]:
    """A site's storage: a folder."""
    folder.mkdir()
    domain = {"read": 1, "write": 1, "delete": 1}
    return {
        "scheme": "file",
        "hostname": "localhost",
        "port": 0,
        "prefix": f"{folder}/",
        "impl": "rucio.rse.protocols.posix.Default",
        "domains": {"lan": domain, "wan": domain},
    }


def door(address: str, site: str, scheme: str, rank: int) -> dict[str, object]:
    """One way to a site's folder at an XRootD."""
    host, port = address.rsplit(":", 1)
    domain = {"read": rank, "write": rank, "delete": rank}
    return {
        "scheme": scheme,
        "hostname": host,
        "port": int(port),
        # After a single slash, a path in a root:// address is relative.
        "prefix": f"//{site}/" if scheme == "root" else f"/{site}/",
        "impl": f"rucio.rse.protocols.{'xrootd' if scheme == 'root' else 'webdav'}.Default",
        "domains": {"lan": domain, "wan": domain},
    }


def add_tls(server: BaseWSGIServer, folder: Path) -> None:
    """Does what Apache does in front of Rucio: verifies a client's certificate, and passes on its DN."""
    application = server.app

    def serve(environ: dict[str, Any], start_response: Callable[..., Any]) -> Any:
        if pem := environ.get("SSL_CLIENT_CERT"):
            environ["SSL_CLIENT_S_DN"] = certificates.subject(pem)
        return application(environ, start_response)

    server.app = serve
    server.ssl_context = certificates.server_context(folder)
    # The handshake is left to each connection's thread, or a silent client would hold up all others.
    server.socket = server.ssl_context.wrap_socket(server.socket, server_side=True, do_handshake_on_connect=False)


def s3_server() -> Callable[..., Any]:
    from moto.server import DomainDispatcherApplication, create_backend_app

    return DomainDispatcherApplication(create_backend_app)


def main() -> None:
    # Nobody reads what the servers log, and a full pipe would stop them.
    logging.disable(logging.ERROR)
    wanted = int(sys.argv[3]) if len(sys.argv) > 3 else 0
    with socket.create_server(("127.0.0.1", wanted)) as listener:
        port = listener.getsockname()[1]
        application = rucio_server(Path(sys.argv[2]).resolve(), port) if sys.argv[1] == "rucio" else s3_server()
        server = make_server("127.0.0.1", port, application, threaded=True, fd=listener.fileno())
        if TLS and sys.argv[1] == "rucio":
            add_tls(server, Path(TLS))
        print(port, flush=True)
        # Rucio prints when it sorts replicas, and nobody reads that either.
        os.dup2(os.open(os.devnull, os.O_WRONLY), 1)
        server.serve_forever()


if __name__ == "__main__":
    main()
