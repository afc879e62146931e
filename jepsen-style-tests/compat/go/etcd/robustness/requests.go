package main

import (
	"log"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/tests/v3/robustness/model"
)

// request is a write in the log of either server. Holdfast's commands have the same messages as etcd's.
type request = *pb.InternalRaftRequest

// toModel ends the program if the validator's model cannot express the request.
func toModel(r request) model.EtcdRequest {
	txn := &model.TxnRequest{}
	switch {
	case r.Compaction != nil:
		return model.EtcdRequest{Type: model.Compact, Compact: &model.CompactRequest{Revision: r.Compaction.Revision}}
	case r.LeaseGrant != nil:
		grant := &model.LeaseGrantRequest{LeaseID: r.LeaseGrant.ID}
		return model.EtcdRequest{Type: model.LeaseGrant, LeaseGrant: grant}
	case r.LeaseRevoke != nil:
		revoke := &model.LeaseRevokeRequest{LeaseID: r.LeaseRevoke.ID}
		return model.EtcdRequest{Type: model.LeaseRevoke, LeaseRevoke: revoke}
	case r.Txn != nil:
		txn.OperationsOnSuccess, txn.OperationsOnFailure = toOperations(r.Txn.Success), toOperations(r.Txn.Failure)
		for _, compare := range r.Txn.Compare {
			txn.Conditions = append(txn.Conditions, toCondition(compare))
		}
	default:
		txn.OperationsOnSuccess = []model.EtcdOperation{toWrite(r.Put, r.DeleteRange)}
	}
	return model.EtcdRequest{Type: model.Txn, Txn: txn}
}

func toCondition(c *pb.Compare) model.EtcdCondition {
	if c.Result != pb.Compare_EQUAL || c.Target != pb.Compare_MOD && c.Target != pb.Compare_VERSION {
		log.Fatalf("comparison outside of the model: %v", c)
	}
	return model.EtcdCondition{
		Key: string(c.Key), ExpectedRevision: c.GetModRevision(), ExpectedVersion: c.GetVersion()}
}

func toOperations(ops []*pb.RequestOp) (operations []model.EtcdOperation) {
	for _, op := range ops {
		if read := op.GetRequestRange(); read != nil {
			// A replay ignores the results of reads, so their options do not matter.
			keys := model.RangeOptions{Start: string(read.Key), End: string(read.RangeEnd)}
			operations = append(operations, model.EtcdOperation{Type: model.RangeOperation, Range: keys})
		} else {
			operations = append(operations, toWrite(op.GetRequestPut(), op.GetRequestDeleteRange()))
		}
	}
	return operations
}

func toWrite(put *pb.PutRequest, deletion *pb.DeleteRangeRequest) model.EtcdOperation {
	if put != nil {
		return model.EtcdOperation{Type: model.PutOperation, Put: model.PutOptions{
			Key: string(put.Key), Value: model.ToValueOrHash(string(put.Value)), LeaseID: put.Lease}}
	} else if deletion == nil || len(deletion.RangeEnd) > 0 {
		log.Fatalf("write outside of the model: %v", deletion)
	}
	return model.EtcdOperation{Type: model.DeleteOperation, Delete: model.DeleteOptions{Key: string(deletion.Key)}}
}

func isClientWrite(r request) bool {
	return r.Put != nil || r.DeleteRange != nil || r.Txn != nil || r.Compaction != nil || r.LeaseGrant != nil ||
		r.LeaseRevoke != nil
}
