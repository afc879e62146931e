"""Keeps a local copy of a prefix: reads it once, then applies every later change.

    pip install -r requirements.txt
    python watch_prefix.py 127.0.0.1:23790
"""

import asyncio
import sys

import aetcd


async def main(endpoint):
    host, port = endpoint.rsplit(":", 1)
    async with aetcd.Client(host, int(port), timeout=5) as client:
        await client.put(b"config/color", b"red")

        state = await client.get_prefix(b"config/")
        copy = {kv.key: kv.value for kv in state}

        # Changes by another program. The watch starts at the revision after the read, so it misses none.
        await client.put(b"config/size", b"large")
        last_revision = (await client.delete(b"config/color")).header.revision

        watch = await client.watch_prefix(b"config/", start_revision=state.header.revision + 1)
        async for event in watch:
            if event.kind == aetcd.EventKind.PUT:
                copy[event.kv.key] = event.kv.value
            else:
                del copy[event.kv.key]
            # A service would go on for ever, and after an error begin again with the read.
            if event.kv.mod_revision >= last_revision:
                await watch.cancel()

        print(f"local copy: {copy}")
        assert copy == {kv.key: kv.value for kv in await client.get_prefix(b"config/")}


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1] if len(sys.argv) > 1 else "127.0.0.1:23790"))
