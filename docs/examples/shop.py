"""A web shop with cached prices, write-behind carts and a rate limit.

Start a cluster with `pyredis-cluster create`, then run `python shop.py`. It serves GET and PUT, with JSON bodies, for
/prices/PRODUCT and /carts/USER.
"""

import argparse
import json
import math
import sqlite3
import threading
import time
from contextlib import closing
from http import HTTPStatus
from wsgiref.simple_server import make_server

from pyredis_cluster import ClusterClient
from pyredis_cluster.recipes import BacklogFullError, Cache, TokenBucket, UnavailableError, WriteBehindCache


class Database:
    """The system of record."""

    def __init__(self, path):
        self._path = path
        self._query("CREATE TABLE IF NOT EXISTS prices (product TEXT PRIMARY KEY, price TEXT)")
        self._query("CREATE TABLE IF NOT EXISTS carts (user TEXT PRIMARY KEY, cart TEXT, version INTEGER)")

    def _query(self, sql, *parameters):
        with closing(sqlite3.connect(self._path)) as connection, connection:
            row = connection.execute(sql, parameters).fetchone()
        return json.loads(row[0]) if row else None

    def load_price(self, product):
        return self._query("SELECT price FROM prices WHERE product = ?", product)

    def save_price(self, product, price):
        self._query("REPLACE INTO prices VALUES (?, ?)", product, json.dumps(price))

    def load_cart(self, user):
        return self._query("SELECT cart FROM carts WHERE user = ?", user)

    def save_cart(self, user, cart, version):
        # The version keeps a worker that has stalled from overwriting a newer cart.
        self._query(
            "INSERT INTO carts VALUES (?, ?, ?) ON CONFLICT (user) DO UPDATE"
            " SET cart = excluded.cart, version = excluded.version WHERE excluded.version > version",
            user,
            json.dumps(cart),
            version,
        )


class Shop:
    """The WSGI application."""

    def __init__(self, client, database, timeout=1.0):
        # Customers can still see prices while the cluster is down. Carts fail closed, as the database may be behind.
        self.limiter = TokenBucket(client, limit=10, period=600, on_outage="open", timeout=timeout)
        self.prices = Cache(
            client,
            "prices",
            ttl=60,
            loader=database.load_price,
            writer=database.save_price,
            on_outage="open",
            timeout=timeout,
        )
        self.carts = WriteBehindCache(
            client, "carts", ttl=3600, loader=database.load_cart, writer=database.save_cart, timeout=timeout
        )

    def __call__(self, environ, start_response):
        headers = [("Content-Type", "application/json")]
        decision = self.limiter.hit(environ["REMOTE_ADDR"])
        if decision.allowed:
            status, value = self._handle(environ)
        else:
            status, value = HTTPStatus.TOO_MANY_REQUESTS, None
            headers.append(("Retry-After", str(math.ceil(decision.retry_after))))
        start_response(f"{status.value} {status.phrase}", headers)
        return [json.dumps(value).encode() + b"\n"]

    def _handle(self, environ):
        collection, _, key = environ["PATH_INFO"].removeprefix("/").partition("/")
        cache = {"prices": self.prices, "carts": self.carts}.get(collection)
        if cache is None:
            return HTTPStatus.NOT_FOUND, None
        try:
            if environ["REQUEST_METHOD"] == "PUT":
                value = json.loads(environ["wsgi.input"].read(int(environ.get("CONTENT_LENGTH") or 0)))
                cache.set(key, value)
            else:
                value = cache.get(key)
        except ValueError:
            return HTTPStatus.BAD_REQUEST, None
        except UnavailableError, BacklogFullError:
            return HTTPStatus.SERVICE_UNAVAILABLE, None
        return HTTPStatus.NOT_FOUND if value is None else HTTPStatus.OK, value

    def save_carts(self):
        """Keep writing carts to the database."""
        while True:
            if not self.carts.flush():
                time.sleep(0.5)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--url", default="redis://127.0.0.1:7000", help="the URL of a cluster node")
    parser.add_argument("--database", default="shop.db", help="the SQLite file")
    parser.add_argument("--port", type=int, default=8000, help="the HTTP port")
    options = parser.parse_args()

    shop = Shop(ClusterClient.from_url(options.url), Database(options.database))
    # If the process exits during a write, the cart is delivered again to the next worker.
    threading.Thread(target=shop.save_carts, daemon=True).start()
    with make_server("127.0.0.1", options.port, shop) as server:
        print(f"Serving on http://127.0.0.1:{server.server_port}", flush=True)
        server.serve_forever()


if __name__ == "__main__":
    main()
