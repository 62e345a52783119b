"""Keeps the pilot and Rucio's client from asking which address they would have on the internet."""

import socket
from typing import Any


class Local(socket.socket):
    def connect(self, address: Any) -> None:
        if address[0] not in ("127.0.0.1", "localhost"):
            raise OSError("there are no other hosts")
        super().connect(address)


socket.socket = Local  # type: ignore[misc]
