"""Mocks and tracing libraries, which replace a method of a hooked client's class."""

import asyncio
from unittest import mock

import aiohttp
import httpx
import httpx2
import pytest
import requests
from support import http_server

import accede.aiohttp
import accede.httpx
import accede.requests


@pytest.fixture(scope="module")
def url():
    with http_server(lambda path, headers, body: (200, {}, "real")) as url:
        yield url


@pytest.mark.parametrize("autospec", [None, True])
@pytest.mark.parametrize(
    ("install", "kind"),
    [
        (accede.requests.install, requests.Session),
        (accede.httpx.install, httpx.Client),
        (accede.httpx.install, httpx2.Client),
    ],
)
def test_a_patch_applies_exactly_while_it_is_active(install, kind, autospec, url):
    with install(kind()) as earlier, kind() as later:
        with mock.patch.object(kind, "send", autospec=autospec) as send:
            assert earlier.get(url) is send.return_value
            install(later)
        assert later.get(url).json() == "real"


def test_a_patch_of_the_session_itself_is_kept(url):
    with requests.Session() as session:
        session.send = send = mock.Mock()
        assert accede.requests.install(session).get(url) is send.return_value


def test_a_later_patch_applies_to_asynchronous_clients(url):
    async def main():
        async with accede.httpx.install(httpx.AsyncClient()) as client:
            for name in ("send", "_send_single_request"):
                patch = mock.patch.object(httpx.AsyncClient, name, side_effect=LookupError)
                with patch, pytest.raises(LookupError):
                    await client.get(url)
        async with accede.aiohttp.install(aiohttp.ClientSession()) as session:
            with mock.patch.object(aiohttp.ClientSession, "_request") as request:
                assert await session.get(url) is request.return_value

    asyncio.run(main())
