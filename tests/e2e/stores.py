"""Servers for the tests of data: Rucio with two sites, whose storages are folders, or S3. Prints its port.

usage: stores.py rucio FOLDER [PORT] | stores.py s3     FOLDER may hold the data of an earlier server on PORT
"""

import logging
import os
import socket
import sys
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Any

from werkzeug.serving import make_server

SITES = ("CERN", "BNL")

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
[monitor]
enable_metrics = False
[client]
rucio_host = http://127.0.0.1:{port}
auth_host = http://127.0.0.1:{port}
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
    (folder / "etc/rucio.cfg").write_text(CONFIG.format(folder=folder, port=port))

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
        for site in SITES:
            rse = add_rse(site, session=session)
            add_protocol(rse, storage(folder / site), session=session)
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
        print(port, flush=True)
        server.serve_forever()


if __name__ == "__main__":
    main()
