"""The application in Python, with aetcd. The type `process` in process.go describes its input and output."""

import asyncio
import json
import sys
from typing import Any

import aetcd

TTL_S = 10
REGISTER_COUNT = 4
REGISTER_PREFIX = b"app/register/"
FIRST_KEY = b"app/first"

type Fields = dict[str, Any]


def send(line: Fields) -> None:
    print(json.dumps(line), flush=True)


def register_key(number: int) -> bytes:
    return b"%s%d" % (REGISTER_PREFIX, number % REGISTER_COUNT)


def to_register(kv: aetcd.rtypes.KeyValue | None) -> Fields:
    if kv is None:
        return {}
    return {
        "Value": kv.value.decode(errors="replace"),
        "CreateRevision": kv.create_revision,
        "ModRevision": kv.mod_revision,
        "Version": kv.version,
    }


class Application:
    """An error in any of its tasks ends the program."""

    def __init__(self, client: aetcd.Client, tasks: asyncio.TaskGroup) -> None:
        self.client = client
        self.tasks = tasks
        self.locks: dict[int, tuple[aetcd.Lock, asyncio.Task[None]]] = {}

    async def watch(self, first_revision: int) -> None:
        async for event in await self.client.watch_prefix(b"app/", start_revision=first_revision):
            change = {"Key": event.kv.key.decode(), "IsDeletion": event.kind == aetcd.EventKind.DELETE}
            send({"Event": change | {"Lease": event.kv.lease} | to_register(event.kv)})
        raise RuntimeError("the watch has ended")

    async def answer(self, op: Fields) -> None:
        kinds = {
            "get": self.get,
            "put": self.put,
            "compare-and-swap": self.swap,
            "put and delete": self.put_and_delete,
            "lock": self.lock,
            "unlock": self.unlock,
        }
        send({"Answer": op | await kinds[op["Kind"]](op)})

    async def get(self, _: Fields) -> Fields:
        response = await self.client.get_prefix(REGISTER_PREFIX)
        found = {kv.key: kv for kv in response}
        seen = {number: to_register(found.get(register_key(number))) for number in range(REGISTER_COUNT)}
        return {"Revision": response.header.revision, "Seen": seen}

    async def put(self, op: Fields) -> Fields:
        response = await self.client.put(register_key(op["Key"]), op["Value"].encode(), prev_kv=True)
        seen = {op["Key"]: to_register(response.prev_kv)}
        return {"Revision": response.header.revision, "HasWritten": True, "Seen": seen}

    async def swap(self, op: Fields) -> Fields:
        return await self.put_if(op, [self.client.transactions.mod(register_key(op["Key"])) == op["Expected"]], [])

    async def put_and_delete(self, op: Fields) -> Fields:
        return await self.put_if(op, [], [self.client.transactions.delete(register_key(op["Key"] + 1))])

    async def put_if(self, op: Fields, conditions: list[Any], other_writes: list[Any]) -> Fields:
        key, requests = register_key(op["Key"]), self.client.transactions
        reads = [requests.get(FIRST_KEY), requests.get(key)]
        writes = [requests.put(key, op["Value"].encode()), *other_writes]
        has_written, (first, found, *_) = await self.client.transaction(conditions, reads + writes, reads)
        seen = {op["Key"]: to_register(found[0][1] if found else None)}
        return {"Revision": first[0][1].header.revision, "HasWritten": has_written, "Seen": seen}

    async def lock(self, op: Fields) -> Fields:
        lock = self.client.lock(op["Value"].encode(), ttl=TTL_S)
        await lock.acquire(timeout=None)
        self.locks[op["Client"]] = lock, self.tasks.create_task(self.renew(lock))
        return {"Revision": lock.revision, "HasWritten": True}

    async def renew(self, lock: aetcd.Lock) -> None:
        while (await lock.refresh()).TTL > 0:
            await asyncio.sleep(TTL_S / 3)
        raise RuntimeError(f"the lease of {lock.key!r} has expired")

    async def unlock(self, op: Fields) -> Fields:
        lock, renewals = self.locks.pop(op["Client"])
        renewals.cancel()
        if not await lock.release():
            raise RuntimeError(f"{lock.key!r} was lost")
        await lock.lease.revoke()
        return {}


async def main(endpoints: str, first_revision: int) -> None:
    # aetcd takes only one address.
    host, port = endpoints.split(",")[0].removeprefix("http://").rsplit(":", 1)
    lines = asyncio.StreamReader()
    await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(lines), sys.stdin)
    async with aetcd.Client(host, int(port)) as client, asyncio.TaskGroup() as tasks:
        application = Application(client, tasks)
        tasks.create_task(application.watch(first_revision))
        async for line in lines:
            tasks.create_task(application.answer(json.loads(line)))


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1], int(sys.argv[2])))
