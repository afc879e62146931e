// The application in Node.js, with etcd3. The type `process` in process.go describes its input and output.
// An unhandled rejection ends the program.

import { createInterface } from 'node:readline';

import { Etcd3, EtcdLockFailedError, type IKeyValue, type ITxnResponse, type Lock } from 'etcd3';

const TTL_S = 10;
const REGISTER_COUNT = 4;
const REGISTER_PREFIX = 'app/register/';

interface Operation {
  Client: number;
  Kind: string;
  Key: number;
  Value: string;
  Expected: number;
}

const [endpoints, firstRevision] = process.argv.slice(2);
const client = new Etcd3({ hosts: endpoints.split(',') });
const locks = new Map<number, Lock>();

const send = (line: object): void => console.log(JSON.stringify(line));
const registerKey = (number: number): string => `${REGISTER_PREFIX}${number % REGISTER_COUNT}`;

function toRegister(kv?: IKeyValue | null): object {
  if (!kv) return {};
  return {
    Value: kv.value.toString(),
    CreateRevision: Number(kv.create_revision),
    ModRevision: Number(kv.mod_revision),
    Version: Number(kv.version),
  };
}

function fromTransaction(op: Operation, response: ITxnResponse): object {
  const Seen = { [op.Key]: toRegister(response.responses[0].response_range.kvs[0]) };
  return { Revision: Number(response.header.revision), HasWritten: response.succeeded, Seen };
}

const kinds: Record<string, (op: Operation) => Promise<object>> = {
  async get() {
    const { header, kvs } = await client.getAll().prefix(REGISTER_PREFIX).exec();
    const find = (number: number) => toRegister(kvs.find((kv) => kv.key.toString() === registerKey(number)));
    const Seen = Object.fromEntries(Array.from({ length: REGISTER_COUNT }, (_, number) => [number, find(number)]));
    return { Revision: Number(header.revision), Seen };
  },

  async put(op) {
    const previous = await client.put(registerKey(op.Key)).value(op.Value).getPrevious();
    const Seen = { [op.Key]: toRegister(previous.key ? previous : null) };
    return { Revision: Number(previous.header.revision), HasWritten: true, Seen };
  },

  async 'compare-and-swap'(op) {
    const key = registerKey(op.Key);
    const swap = client.if(key, 'Mod', '==', op.Expected).then(client.get(key), client.put(key).value(op.Value));
    return fromTransaction(op, await swap.else(client.get(key)).commit());
  },

  async 'put and delete'(op) {
    const key = registerKey(op.Key);
    const requests = [client.get(key), client.put(key).value(op.Value), client.delete().key(registerKey(op.Key + 1))];
    const success = await Promise.all(requests.map((request) => request.op()));
    return fromTransaction(op, await client.kv.txn({ success }));
  },

  async lock(op) {
    try {
      locks.set(op.Client, await client.lock(op.Value).ttl(TTL_S).acquire());
    } catch (error) {
      // This lock does not wait for its holder.
      if (error instanceof EtcdLockFailedError) return {};
      throw error;
    }
    const { kvs } = await client.get(op.Value).exec();
    return { Revision: Number(kvs[0].create_revision), HasWritten: true };
  },

  async unlock(op) {
    await locks.get(op.Client)!.release();
    return {};
  },
};

function sendEvent(kv: IKeyValue, IsDeletion: boolean): void {
  // A lease's id has more bits than a number.
  send({ Event: { Key: kv.key.toString(), IsDeletion, Lease: JSON.rawJSON(kv.lease), ...toRegister(kv) } });
}

function fail(error: Error): never {
  throw error;
}

client
  .watch()
  .prefix('app/')
  .startRevision(firstRevision)
  .watcher()
  .on('put', (kv) => sendEvent(kv, false))
  .on('delete', (kv) => sendEvent(kv, true))
  .on('disconnected', fail)
  .on('error', fail);

for await (const line of createInterface({ input: process.stdin })) {
  const op: Operation = JSON.parse(line);
  void kinds[op.Kind](op).then((results) => send({ Answer: { ...op, ...results } }));
}
