"""Registers a service under a lease, so that its key disappears when the process dies.

    pip install -r requirements.txt
    python service_registration.py 127.0.0.1:23790
"""

import asyncio
import sys
import time

import aetcd

TTL_S = 30
RETRY_S = 0.5


async def keep_alive(lease):
    """Renews the lease, and repeats a renewal that fails. Returns when the lease is lost, or may be."""
    expiry = time.monotonic() + TTL_S
    while (sent := time.monotonic()) < expiry:
        try:
            if (await lease.refresh()).TTL <= 0:
                return
            expiry = sent + TTL_S
            await asyncio.sleep(TTL_S / 3)
        except aetcd.ClientError:
            await asyncio.sleep(RETRY_S)


async def main(endpoint):
    host, port = endpoint.rsplit(":", 1)
    async with aetcd.Client(host, int(port), timeout=5) as client:
        lease = await client.lease(TTL_S)
        # aetcd does not renew leases, so a task calls lease.refresh() three times in each TTL.
        renewals = asyncio.create_task(keep_alive(lease))
        await client.put(f"services/web/{lease.id:x}".encode(), b"10.0.0.7:8080", lease=lease)

        instances = [instance.value.decode() for instance in await client.get_prefix(b"services/web/")]
        print(f"web is at {instances}")
        assert "10.0.0.7:8080" in instances

        serve_requests = asyncio.create_task(asyncio.sleep(0.5))
        await asyncio.wait([renewals, serve_requests], return_when=asyncio.FIRST_COMPLETED)
        if renewals.done():
            sys.exit(f"no longer registered: {renewals.exception() or 'lease expired'}")

        # Deletes the key now instead of after the TTL.
        renewals.cancel()
        await lease.revoke()
        count = (await client.get_prefix(b"services/web/")).count
        print(f"{count} instances after the shutdown")
        assert count == 0, "the key has outlived its lease"


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1] if len(sys.argv) > 1 else "127.0.0.1:23790"))
