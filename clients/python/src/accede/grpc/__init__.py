"""Interceptors for the clients and servers of grpcio, with and without asyncio."""

from ._client import aio_client_interceptors, install
from ._server import AioServerInterceptor, ServerInterceptor

__all__ = ["AioServerInterceptor", "ServerInterceptor", "aio_client_interceptors", "install"]
