"""Repeats a put with an idempotency key and a priority, using the etcd client aetcd.

    pip install -r requirements.txt
    python idempotent_put.py 127.0.0.1:23790

PRIORITY sets the priority of the read. The client `etcd3` has the same attribute `metadata`.
"""

import asyncio
import copy
import os
import sys
import uuid

import aetcd


def with_metadata(client, metadata):
    """Returns a client on the same connection whose requests also carry `metadata`. Do not close it."""
    extended = copy.copy(client)
    # The client's own metadata is the token of its login.
    extended.metadata = (*(client.metadata or ()), *metadata.items())
    return extended


async def main(endpoint):
    host, port = endpoint.rsplit(":", 1)
    async with aetcd.Client(host, int(port), timeout=5) as client:
        # One key for each logical write, and the same key for all its repetitions.
        order = f"order-{uuid.uuid4()}"
        once = with_metadata(client, {"holdfast-idempotency-key": order, "holdfast-idempotency-ttl": "3600"})
        key = f"orders/{order}".encode()
        await once.put(key, b"paid")
        # After a timeout, an application would repeat the put like this.
        await once.put(key, b"paid")
        version = (await client.get(key)).version
        print(f"sent 2 times, executed {version} time")
        assert version == 1, "the put was executed twice"

        # An overloaded cluster rejects p2 first, with RESOURCE_EXHAUSTED.
        priority = os.environ.get("PRIORITY", "p2")
        background = with_metadata(client, {"holdfast-priority": priority})
        print(f"orders read at priority {priority}: {(await background.get_prefix(b'orders/')).count}")


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1] if len(sys.argv) > 1 else "127.0.0.1:23790"))
