package robustness

import (
	"fmt"
	"slices"
	"testing"

	"github.com/anishathalye/porcupine"
	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"go.etcd.io/etcd/tests/v3/robustness/model"
	"go.etcd.io/etcd/tests/v3/robustness/report"
	"go.etcd.io/etcd/tests/v3/robustness/validate"
)

// change is the effect of a revision on one key.
type change struct {
	kind  model.OperationType
	key   string
	value model.ValueOrHash
}

// revisions holds the changes in each revision that a client saw.
type revisions map[int64][]change

func (r revisions) add(revision int64, changes []change) error {
	if known, ok := r[revision]; ok && !slices.Equal(known, changes) {
		return fmt.Errorf("clients disagree about revision %d: %v and %v", revision, known, changes)
	}
	r[revision] = changes
	return nil
}

// committedHistory rebuilds the history that etcd's suite reads from the WAL: one transaction per
// revision. The sources are each member's watch of all keys, and the acknowledged writes. It fails
// if the sources disagree or leave a gap.
func committedHistory(reports []report.ClientReport) ([]model.EtcdRequest, error) {
	observedRevisions := revisions{}
	var compactions []model.EtcdRequest
	for _, client := range reports {
		for _, watch := range client.Watch {
			if watch.Request.Key != "" || !watch.Request.WithPrefix {
				continue
			}
			for _, response := range watch.Responses {
				events := revisions{}
				for _, event := range response.Events {
					events[event.Revision] = append(events[event.Revision], change{event.Type, event.Key, event.Value})
				}
				for revision, changes := range events {
					if err := observedRevisions.add(revision, changes); err != nil {
						return nil, err
					}
				}
			}
		}
		for _, operation := range client.KeyValue {
			request, response := operation.Input.(model.EtcdRequest), operation.Output.(model.MaybeEtcdResponse)
			if request.Type == model.Compact && response.Error != "" {
				// The outcome is unknown. Put the compaction last, so that the validators allow it
				// but do not require it.
				compactions = append(compactions, request)
			}
			if changes := acknowledgedChanges(request, response); len(changes) > 0 {
				if err := observedRevisions.add(response.Revision, changes); err != nil {
					return nil, err
				}
			}
		}
	}

	var history []model.EtcdRequest
	// An empty store is at revision 1.
	for revision, last := int64(2), report.OperationsMaxRevision(reports); revision <= last || observedRevisions[revision] != nil; revision++ {
		if observedRevisions[revision] == nil {
			return nil, fmt.Errorf("revision %d of %d is missing from all watches and acknowledged writes", revision, last)
		}
		txn := &model.TxnRequest{}
		for _, change := range observedRevisions[revision] {
			operation := model.EtcdOperation{Type: change.kind}
			if change.kind == model.PutOperation {
				operation.Put = model.PutOptions{Key: change.key, Value: change.value}
			} else {
				operation.Delete = model.DeleteOptions{Key: change.key}
			}
			txn.OperationsOnSuccess = append(txn.OperationsOnSuccess, operation)
		}
		history = append(history, model.EtcdRequest{Type: model.Txn, Txn: txn})
	}
	return append(history, compactions...), nil
}

// acknowledgedChanges returns the changes that a response confirms.
func acknowledgedChanges(request model.EtcdRequest, response model.MaybeEtcdResponse) (changes []change) {
	if request.Type != model.Txn || response.Error != "" || response.ClientError != "" || response.Txn == nil {
		return nil
	}
	operations := request.Txn.OperationsOnSuccess
	if response.Txn.Failure {
		operations = request.Txn.OperationsOnFailure
	}
	for i, operation := range operations {
		switch {
		case operation.Type == model.PutOperation:
			changes = append(changes, change{operation.Type, operation.Put.Key, operation.Put.Value})
		case operation.Type == model.DeleteOperation && response.Txn.Results[i].Deleted > 0:
			changes = append(changes, change{kind: operation.Type, key: operation.Delete.Key})
		}
	}
	return changes
}

// withAmbiguousDeletes keeps the validator from mistaking a lease revocation for a client's delete.
//
// A watch event does not say why a key was deleted, so committedHistory records a revocation as a
// delete. If only one request deletes a key, the validator attributes every deletion of the key to
// that request, and rejects valid histories. This function adds a no-op transaction whose unused
// branch also deletes every leased key.
func withAmbiguousDeletes(reports []report.ClientReport) []report.ClientReport {
	txn := &model.TxnRequest{}
	noop := porcupine.Operation{Input: model.EtcdRequest{Type: model.Txn, Txn: txn}, Output: model.MaybeEtcdResponse{Error: "not sent"}}
	for _, client := range reports {
		for _, operation := range client.KeyValue {
			noop.Call = max(noop.Call, operation.Return+1)
			if request := operation.Input.(model.EtcdRequest); request.Type == model.Txn {
				for _, write := range request.Txn.AllOperations() {
					if write.Put.LeaseID != 0 {
						// Add the delete twice, so that it is ambiguous even if no client deletes
						// this key.
						txn.OperationsOnFailure = append(txn.OperationsOnFailure, deleteKey(write.Put.Key), deleteKey(write.Put.Key))
					}
				}
			}
		}
	}
	noop.Return = noop.Call + 1
	return append(slices.Clone(reports), report.ClientReport{KeyValue: []porcupine.Operation{noop}})
}

func deleteKey(key string) model.EtcdOperation {
	return model.EtcdOperation{Type: model.DeleteOperation, Delete: model.DeleteOptions{Key: key}}
}

// A lease revocation deletes a key, and a client's later delete of that key times out.
func TestRevocationBeforeFailedDelete(t *testing.T) {
	txn := func(operation model.EtcdOperation) model.EtcdRequest {
		return model.EtcdRequest{Type: model.Txn, Txn: &model.TxnRequest{OperationsOnSuccess: []model.EtcdOperation{operation}}}
	}
	put := func(key string, lease int64) model.EtcdRequest {
		return txn(model.EtcdOperation{Type: model.PutOperation, Put: model.PutOptions{Key: key, Value: model.ToValueOrHash("v"), LeaseID: lease}})
	}
	get := model.EtcdRequest{Type: model.Range, Range: &model.RangeRequest{RangeOptions: model.RangeOptions{Start: "a"}}}
	var operations []porcupine.Operation
	call := func(request model.EtcdRequest, response model.EtcdResponse, err string) {
		now := int64(10 * (len(operations) + 1))
		output := model.MaybeEtcdResponse{EtcdResponse: response, Error: err}
		operations = append(operations, porcupine.Operation{Input: request, Output: output, Call: now, Return: now + 1})
	}
	putResponse := &model.TxnResponse{Results: []model.EtcdOperationResult{{}}}
	empty := &model.RangeResponse{KVs: []model.KeyValue{}}
	call(get, model.EtcdResponse{Revision: 1, Range: empty}, "")
	call(model.EtcdRequest{Type: model.LeaseGrant, LeaseGrant: &model.LeaseGrantRequest{LeaseID: 1}},
		model.EtcdResponse{Revision: 1, LeaseGrant: &model.LeaseGrantResponse{}}, "")
	call(put("a", 1), model.EtcdResponse{Revision: 2, Txn: putResponse}, "")
	call(model.EtcdRequest{Type: model.LeaseRevoke, LeaseRevoke: &model.LeaseRevokeRequest{LeaseID: 1}},
		model.EtcdResponse{Revision: 3, LeaseRevoke: &model.LeaseRevokeResponse{}}, "")
	call(put("b", 0), model.EtcdResponse{Revision: 4, Txn: putResponse}, "")
	call(txn(deleteKey("a")), model.EtcdResponse{}, "timeout")

	history := []model.EtcdRequest{put("a", 0), txn(deleteKey("a")), put("b", 0)}
	check := func(reports []report.ClientReport) error {
		return validate.ValidateAndReturnVisualize(zap.NewNop(), validate.Config{}, reports, history, linearizationTimeout).Error()
	}
	require.ErrorContains(t, check([]report.ClientReport{{KeyValue: operations}}), "illegal", "without the workaround, the valid history is rejected")
	require.NoError(t, check(withAmbiguousDeletes([]report.ClientReport{{KeyValue: operations}})))
	call(get, model.EtcdResponse{Revision: 3, Range: empty}, "")
	require.ErrorContains(t, check(withAmbiguousDeletes([]report.ClientReport{{KeyValue: operations}})), "illegal", "a stale read must still be rejected")
}
