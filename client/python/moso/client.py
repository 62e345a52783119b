"""Finds the cluster."""

from __future__ import annotations

import os
from collections.abc import Sequence

from . import _native


class Client:
    """A connection to a cluster, for programs that do not use the one of `moso up`, `moso login` or the variables `MOSO_…`.

    The arguments are the options of the command `moso`. Threads may share a client, and a forked child connects anew.
    """

    def __init__(
        self,
        connect: str | Sequence[str] = (),
        *,
        context: str | None = None,
        ca: str | os.PathLike[str] | None = None,
        token: str | None = None,
        token_file: str | os.PathLike[str] | None = None,
        cert: str | os.PathLike[str] | None = None,
        key: str | os.PathLike[str] | None = None,
    ) -> None:
        addresses = [part.strip() for part in (connect.split(",") if isinstance(connect, str) else connect)]
        files: list[str | os.PathLike[str] | None] = [
            None if file is None else os.path.abspath(file) for file in (ca, token_file, cert, key)
        ]
        self._native = _native.Client([address for address in addresses if address], context, token, files)
        self._addresses = self._native.connect().wait()

    def __repr__(self) -> str:
        return f"moso.Client({','.join(self._addresses)!r})"


def unconnected(client: _native.Client) -> Client:
    wrapper = Client.__new__(Client)
    wrapper._native, wrapper._addresses = client, []
    return wrapper


def or_default(client: Client | None) -> Client:
    """By default, a client that connects at its first call. Creating it therefore blocks no import and no event loop."""
    return client or unconnected(_native.Client([], None, None, [None] * 4))


def native(client: Client | None) -> _native.Client:
    """A new connection by default, because `moso login` or `moso up` may have run since the last."""
    return (client or Client())._native
