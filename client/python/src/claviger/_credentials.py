"""The caller's certificate or token, and the authority. Their files can be replaced while the program runs."""

import codecs
import os
import re
import ssl
import time
from collections.abc import Iterable
from pathlib import Path

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from ._config import Config, StrPath
from ._errors import ConfigError

FILE_BYTES_MAX = 1 << 20
TOKEN_BYTES_MAX = 8 << 10
REREAD_SECONDS = 1.0

Metadata = tuple[tuple[str, str], ...] | None


class Certificates:
    """One reading of the files for TLS: as PEM for grpcio, and as a context for the `ssl` module."""

    def __init__(self, config: Config, files: list[bytes]) -> None:
        self.files = files
        self.own: x509.Certificate | None = None
        self.chain: bytes | None = None
        self.key: bytes | None = None

        self.context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self.context.minimum_version = ssl.TLSVersion.TLSv1_3
        self.context.check_hostname = False  # a node is known by its URI
        self.context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
        self.context.set_alpn_protocols(["h2"])
        self.context.load_verify_locations(cadata=to_pem(_parse_certificates(config.ca, files[0])).decode())
        if not (config.cert and config.key_file):
            return

        chain = _parse_certificates(config.cert, files[1])
        if len(alternative_names(chain[0], x509.UniformResourceIdentifier)) != 1:
            raise ConfigError(f"{config.cert}: its first certificate must name the caller in exactly one URI")

        _check_private(config.key_file, "private key")
        try:
            key = serialization.load_pem_private_key(files[2], password=None)
        except (ValueError, TypeError, UnsupportedAlgorithm):
            raise ConfigError(f"{config.key_file} holds no private key in PEM, or one with a password") from None
        if key.public_key() != chain[0].public_key():
            raise ConfigError(f"{config.key_file} is not the key of the certificate {config.cert}")

        try:
            self.context.load_cert_chain(os.path.expanduser(config.cert), os.path.expanduser(config.key_file), "")
        except OSError as cause:
            raise ConfigError(f"TLS cannot use {config.cert} with {config.key_file}: {cause}") from None

        self.own = chain[0]
        self.chain = to_pem(chain)
        self.key = key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())


class Credentials:
    """The last good reading of the caller's files."""

    def __init__(self, config: Config) -> None:
        self._config = config
        self._paths = [path for path in (config.ca, config.cert, config.key_file) if path]
        try:
            self.certificates = Certificates(config, self._read_tls_files())
        except ConfigError:  # the kubelet may replace all files between the reading of the certificate and its key
            self.certificates = Certificates(config, self._read_tls_files())
        self.metadata = _read_token(config.token_file) if config.token_file else None
        self.reread_at = time.monotonic() + REREAD_SECONDS

    def reread(self) -> ConfigError | None:
        """Reads the files again. If they cannot be used, as during a renewal, it keeps the old ones and says why."""
        self.reread_at = time.monotonic() + REREAD_SECONDS
        try:
            if self._config.token_file and not _is_pipe(self._config.token_file):
                self.metadata = _read_token(self._config.token_file)
            if not any(map(_is_pipe, self._paths)) and (files := self._read_tls_files()) != self.certificates.files:
                self.certificates = Certificates(self._config, files)
        except ConfigError as error:
            return error
        return None

    def _read_tls_files(self) -> list[bytes]:
        return [_read_file(path) for path in self._paths]


def alternative_names(certificate: x509.Certificate, *kinds: type[x509.GeneralName]) -> list[str]:
    try:
        names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except (x509.ExtensionNotFound, ValueError):
        return []
    return [str(name.value) for kind in kinds for name in names if isinstance(name, kind)]


def _is_pipe(path: StrPath) -> bool:
    """A pipe can be read only once."""
    try:
        return Path(os.path.expanduser(path)).is_fifo()
    except OSError:  # a worker may have dropped its privileges; reading the file reports that
        return False


def _read_file(path: StrPath) -> bytes:
    try:
        with open(os.path.expanduser(path), "rb") as file:
            data = file.read(FILE_BYTES_MAX + 1)
    except OSError as cause:
        if re.match(r"claviger_CLAV|eyJ|.*-----BEGIN ", str(path), re.DOTALL):
            raise ConfigError("a file's name looks like a token or PEM: save it in a file, and name that") from None
        raise ConfigError(f"{path}: {cause.strerror}") from None

    if len(data) > FILE_BYTES_MAX:
        raise ConfigError(f"{path} is longer than any certificate, key or token")
    if data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
        raise ConfigError(f"{path} is UTF-16 text: save it as UTF-8")
    return data.removeprefix(codecs.BOM_UTF8)


def _parse_certificates(path: StrPath, pem: bytes) -> list[x509.Certificate]:
    try:
        return x509.load_pem_x509_certificates(pem)
    except (ValueError, x509.InvalidVersion):
        raise ConfigError(f"{path} holds no certificate in PEM") from None


def to_pem(certificates: Iterable[x509.Certificate]) -> bytes:
    return b"".join(certificate.public_bytes(Encoding.PEM) for certificate in certificates)


def _check_private(path: StrPath, secret: str) -> None:
    """The group may read a file of root, as Kubernetes mounts secrets, and a credential of systemd."""
    try:
        status = os.stat(os.path.expanduser(path))
    except OSError as cause:
        raise ConfigError(f"{path}: {cause.strerror}") from None
    folder = os.environ.get("CREDENTIALS_DIRECTORY")
    group_may_read = status.st_uid == 0 or (folder and Path(path).is_relative_to(folder))
    if os.name == "posix" and status.st_mode & (0o037 if group_may_read else 0o077) and not _is_pipe(path):
        raise ConfigError(
            f"{path}: other users can read this {secret}; run: chmod 600 on it; "
            "in Kubernetes, give its volume the defaultMode 0440"
        )


def _read_token(path: StrPath) -> Metadata:
    token = _read_file(path).strip()
    for is_wrong, problem in (
        (not token, "is empty: there is no token in it"),
        (token.startswith((b"{", b'"')), "is JSON: save only the token, as `jq -r` prints it"),
        (token.startswith(b"-----BEGIN "), "holds a certificate or a key in PEM, not a token"),
        (len(token) > TOKEN_BYTES_MAX, "is longer than any token; the limit is 8 KiB"),
        (not re.fullmatch(b"[!-~]+", token), "must hold only the token, as one word on one line"),
    ):
        if is_wrong:
            raise ConfigError(f"{path} {problem}")

    # Only access keys: other tokens soon expire, and Kubernetes mounts its JWTs with mode 0644.
    if token.startswith(b"claviger_") and token.count(b"_") == 2:
        _check_private(path, "access key")
    return (("authorization", f"Bearer {token.decode()}"),)
