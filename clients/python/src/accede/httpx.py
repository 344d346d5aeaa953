"""Sends the current transaction with the requests of an httpx client."""

from __future__ import annotations

from typing import TypeVar

from httpx import AsyncClient, Client, Request

from ._headers import remove_headers, write_headers

__all__ = ["install"]

_Client = TypeVar("_Client", bound="Client | AsyncClient")


def install(client: _Client) -> _Client:
    """Hooks a client, which any number of transactions can then share. Returns the client."""
    client.event_hooks["request"].append(
        _write_async if isinstance(client, AsyncClient) else _write
    )
    return client


def _write(request: Request) -> None:
    # A request that is sent again must not keep the transaction of its first time.
    if request.extensions.get("accede"):
        remove_headers(request.headers)
    request.extensions = {**request.extensions, "accede": write_headers(request.headers)}


async def _write_async(request: Request) -> None:
    _write(request)
