// Repeats a put with an idempotency key and a priority, using the etcd client etcd3.
//
//   npm install
//   npm start -- 127.0.0.1:23790
//
// PRIORITY sets the priority of the read.

import { randomUUID } from 'node:crypto';

import { type CallOptions, InterceptingCall, type Interceptor } from '@grpc/grpc-js';
import { Etcd3 } from 'etcd3';

/** Options for one request. etcd3 has no parameter for metadata, so a gRPC interceptor adds it. */
function withMetadata(entries: Record<string, string>): CallOptions {
  const addMetadata: Interceptor = (options, nextCall) =>
    new InterceptingCall(nextCall(options), {
      start(metadata, listener, next) {
        // etcd3 shares the original between requests.
        const extended = metadata.clone();
        Object.entries(entries).forEach(([name, value]) => extended.set(name, value));
        next(extended, listener);
      },
    });
  return { interceptors: [addMetadata], deadline: Date.now() + 5000 };
}

async function main(endpoints: string): Promise<void> {
  const client = new Etcd3({ hosts: endpoints.split(',') });
  try {
    // One key for each logical write, and the same key for all its repetitions.
    const order = `order-${randomUUID()}`;
    const once = { 'holdfast-idempotency-key': order, 'holdfast-idempotency-ttl': '3600' };
    const key = `orders/${order}`;
    await client.put(key).value('paid').options(withMetadata(once));
    // After a timeout, an application would repeat the put like this.
    await client.put(key).value('paid').options(withMetadata(once));
    const { kvs } = await client.get(key).exec();
    console.log(`sent 2 times, executed ${kvs[0].version} time`);

    // An overloaded cluster rejects p2 first, with RESOURCE_EXHAUSTED.
    const priority = process.env.PRIORITY ?? 'p2';
    const background = withMetadata({ 'holdfast-priority': priority });
    const orders = await client.getAll().prefix('orders/').options(background).keys();
    console.log(`orders read at priority ${priority}: ${orders.length}`);
  } finally {
    client.close();
  }
}

await main(process.argv[2] ?? '127.0.0.1:23790');
