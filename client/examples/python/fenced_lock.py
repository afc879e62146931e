"""Writes under a lock, and shows that the cluster rejects the writes of a holder that has lost it.

    pip install -r requirements.txt
    python fenced_lock.py 127.0.0.1:23790
"""

import asyncio
import sys

import aetcd

TTL_S = 30
# The work must end within this time after it is cancelled.
SHUTDOWN_S = 2
RETRY_S = 0.5


async def acquire(client):
    lock = client.lock(b"locks/export", ttl=TTL_S)
    await lock.acquire(timeout=None)
    return lock


async def while_held(lock, work):
    """Renews the lock while `work()` runs. Cancels the work before the lease can expire, or if the lock is lost."""

    async def renew():
        """Repeats a failed call, until the caller's timeout."""
        while True:
            sent = asyncio.get_running_loop().time()
            try:
                if (await lock.lease.refresh()).TTL <= 0 or not await lock.is_acquired():
                    raise RuntimeError("lock lost")
                return sent + TTL_S - SHUTDOWN_S
            except aetcd.ClientError:
                await asyncio.sleep(RETRY_S)

    async with asyncio.timeout(TTL_S) as safe_until, asyncio.TaskGroup() as tasks:
        safe_until.reschedule(await renew())
        task = tasks.create_task(work())
        while not (await asyncio.wait([task], timeout=TTL_S / 10))[0]:
            safe_until.reschedule(await renew())
    return task.result()


async def fenced_put(client, lock, key, value):
    """Returns False, and writes nothing, if the lock is lost. `lock.revision` is the fencing token."""
    is_held = client.transactions.create(lock.key) == lock.revision
    is_written, _ = await client.transaction([is_held], [client.transactions.put(key, value)], [])
    return is_written


async def main(endpoint):
    host, port = endpoint.rsplit(":", 1)
    async with aetcd.Client(host, int(port), timeout=5) as client:
        first = await acquire(client)
        await while_held(first, lambda: fenced_put(client, first, b"export", b"by the first holder"))

        # The same happens when the first holder is paused for longer than the TTL.
        await first.lease.revoke()
        second = await acquire(client)
        await while_held(second, lambda: fenced_put(client, second, b"export", b"by the second holder"))
        print(f"fencing tokens: {first.revision}, then {second.revision}")

        is_written = await fenced_put(client, first, b"export", b"too late")
        assert not is_written and (await client.get(b"export")).value == b"by the second holder"
        print("late write rejected")
        await second.release()


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1] if len(sys.argv) > 1 else "127.0.0.1:23790"))
