"""Holds back a body that is an iterator, as in WSGI and Django."""

from collections.abc import AsyncIterator, Iterator

from .response import BufferedResponse, ResponseAbortedError


class BufferedBody:
    """`read` takes chunks until the response is due or the body ends. `stream` gives them all."""

    def __init__(self, response: BufferedResponse) -> None:
        self._response = response
        self.chunks: list[bytes] = []
        self._has_ended = False

    @property
    def whole(self) -> bytes:
        """Empty unless `read` has reached the end."""
        return b"".join(self.chunks) if self._has_ended else b""

    def add(self, chunk: bytes) -> None:
        self._response.add(len(chunk))
        self.chunks.append(chunk)

    def take(self) -> list[bytes]:
        """Returns what may be sent before the application is done."""
        if self._response.is_complete or not self._response.is_released:
            return []
        chunks, self.chunks = self.chunks, []
        return chunks

    def read(self, body: Iterator[bytes]) -> bool:
        """Returns whether the body has ended."""
        while not self._response.is_due and not self._response.is_released:
            if (chunk := next(body, None)) is None:
                self._has_ended = True
                return True
            self.add(chunk)
        return False

    async def read_async(self, body: AsyncIterator[bytes]) -> bool:
        while not self._response.is_due:
            try:
                self.add(await anext(body))
            except StopAsyncIteration:
                self._has_ended = True
                return True
        return False

    def stream(self, rest: Iterator[bytes]) -> Iterator[bytes]:
        yield from self.take()
        try:
            for chunk in rest:
                self.add(chunk)
                yield from self.take()
            yield from self._last_chunks(self._response.finish())
        except Exception as error:
            self._response.abort(error)
            raise

    async def stream_async(self, rest: AsyncIterator[bytes]) -> AsyncIterator[bytes]:
        for chunk in self.take():
            yield chunk
        try:
            async for added in rest:
                self.add(added)
                for chunk in self.take():
                    yield chunk
            for chunk in self._last_chunks(await self._response.finish_async(wait=False)):
                yield chunk
        except Exception as error:
            await self._response.abort_async(error)
            raise

    def _last_chunks(self, refusal: str | None) -> list[bytes]:
        if refusal is not None:
            raise ResponseAbortedError(refusal)
        return self.chunks
