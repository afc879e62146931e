package history

import (
	"context"
	"fmt"
	"slices"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	// All that the clients read and write.
	AppPrefix      = "app/"
	RegisterPrefix = AppPrefix + "register/"
	// Its event ends the watches.
	LastKey = AppPrefix + "last"
)

func registerKey(number int) string { return fmt.Sprint(RegisterPrefix, number) }

func toRegister(kvs ...*mvccpb.KeyValue) Register {
	if len(kvs) == 0 || kvs[0] == nil {
		return Register{}
	}
	return Register{string(kvs[0].Value), kvs[0].CreateRevision, kvs[0].ModRevision, kvs[0].Version}
}

// Execute sends an operation, and fills in its answer.
func Execute(ctx context.Context, c clientv3.KV, op *Operation) (err error) {
	key := registerKey(op.Key)
	var txn *clientv3.TxnResponse
	switch op.Kind {
	case KindGet:
		response, err := c.Get(ctx, RegisterPrefix, clientv3.WithPrefix())
		if err != nil {
			return err
		}
		op.Revision = response.Header.Revision
		for number := range RegisterCount {
			isOther := func(kv *mvccpb.KeyValue) bool { return string(kv.Key) != registerKey(number) }
			op.Seen[number] = toRegister(slices.DeleteFunc(slices.Clone(response.Kvs), isOther)...)
		}
		return nil
	case KindPut:
		response, err := c.Put(ctx, key, op.Value, clientv3.WithPrevKV())
		if err == nil {
			op.Revision, op.HasWritten, op.Seen[op.Key] = response.Header.Revision, true, toRegister(response.PrevKv)
		}
		return err
	case KindSwap:
		txn, err = c.Txn(ctx).If(clientv3.Compare(clientv3.ModRevision(key), "=", op.Expected)).
			Then(clientv3.OpGet(key), clientv3.OpPut(key, op.Value)).Else(clientv3.OpGet(key)).Commit()
	case KindPutAndDelete:
		deletion := clientv3.OpDelete(registerKey(op.nextKey()))
		txn, err = c.Txn(ctx).Then(clientv3.OpGet(key), clientv3.OpPut(key, op.Value), deletion).Commit()
	}
	if err == nil {
		op.Revision, op.HasWritten = txn.Header.Revision, txn.Succeeded
		op.Seen[op.Key] = toRegister(txn.Responses[0].GetResponseRange().Kvs...)
	}
	return err
}

// ToChange converts an event of a watch.
func ToChange(e *clientv3.Event) Change {
	return Change{string(e.Kv.Key), e.Type == mvccpb.DELETE, e.Kv.Lease, toRegister(e.Kv)}
}
