"""HTTP requests for `Background.run`. Libraries such as `requests` need sockets, which plugins do not have."""

from wit_world.imports import http


def fetch(url: str, method: str = "GET", headers: dict[str, str] | None = None, body: bytes = b"") -> http.Response:
    """Returns the response, with any status, or raises `Err`. A GET follows redirects."""
    return http.send(http.Request(method, url, list((headers or {}).items()), body, True))
