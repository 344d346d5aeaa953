"""How a client verifies the coordinator and authenticates itself."""

import os
import re
import ssl
from dataclasses import dataclass, field
from pathlib import Path
from typing import Union

File = Union[str, "os.PathLike[str]"]


class CredentialsError(Exception):
    """Names neither a secret nor its file, because people put one where the other belongs."""


@dataclass(frozen=True)
class Credentials:
    """The files are read when they are used, so they can be rotated without a restart."""

    token: str | None = field(repr=False)
    token_file: File | None = field(repr=False)
    ca: File | None
    certificate: File | None
    key: File | None = field(repr=False)

    def authorization(self) -> dict[str, str]:
        token = self.token
        if self.token_file:
            try:
                token = Path(self.token_file).read_text("utf-8-sig")
            except UnicodeError:
                raise CredentialsError("save the client's token file as UTF-8") from None
            except OSError as error:
                raise CredentialsError(
                    f"cannot read the client's token file: {error.strerror}"
                ) from None
        if token is None:
            return {}
        if not re.fullmatch("[ -~]+", token.strip()):
            raise CredentialsError("the client's token must be one line of text")
        return {"authorization": f"Bearer {token.strip()}"}

    def tls(self) -> ssl.SSLContext:
        if bool(self.certificate) != bool(self.key):
            raise CredentialsError("set both ACCEDE_CLIENT_CERTIFICATE and ACCEDE_CLIENT_KEY")
        files = "CA file"
        try:
            context = ssl.create_default_context(cafile=self.ca and os.fspath(self.ca))
            if self.certificate:
                files = "certificate and key"
                # Without a password, OpenSSL would prompt for one if the key is encrypted.
                context.load_cert_chain(self.certificate, self.key, password="")
        except OSError as error:
            raise CredentialsError(f"cannot load the client's {files}: {error.strerror}") from None
        return context
