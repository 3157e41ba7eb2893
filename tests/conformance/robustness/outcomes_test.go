package robustness

import (
	"cmp"
	"math"
	"reflect"
	"slices"
	"testing"

	"github.com/anishathalye/porcupine"
	"github.com/stretchr/testify/require"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.etcd.io/etcd/tests/v3/robustness/model"
	"go.etcd.io/etcd/tests/v3/robustness/report"
)

// withKnownOutcomes settles the failed writes whose outcome follows from the committed history.
// The checker would try each of them at every later point, which takes exponential time.
//
// A write that had no effect is removed, and one that had an effect gets its revision. Both only
// leave the checker fewer ways to explain the history, so they cannot hide a violation.
func withKnownOutcomes(reports []report.ClientReport, history []model.EtcdRequest) []report.ClientReport {
	reports = slices.Clone(reports)
	var operations []*porcupine.Operation
	for i := range reports {
		reports[i].KeyValue = slices.Clone(reports[i].KeyValue)
		for j := range reports[i].KeyValue {
			operations = append(operations, &reports[i].KeyValue[j])
		}
	}
	slices.SortFunc(operations, func(a, b *porcupine.Operation) int { return cmp.Compare(a.Call, b.Call) })

	// Match the failed transactions with the revisions that no acknowledged write explains.
	unexplained := unexplainedChanges(operations, history)
	causes, effects := map[int64][]*porcupine.Operation{}, map[*porcupine.Operation]int{}
	var removed []*porcupine.Operation
	for _, operation := range operations {
		request, response := unpack(operation)
		if request.Type == model.Compact && response.Error == rpctypes.ErrFutureRev.Error() {
			removed = append(removed, operation)
		}
		if request.Type != model.Txn || response.Error == "" {
			continue
		}
		for revision, change := range unexplained {
			if canCause(request.Txn, change) {
				causes[revision] = append(causes[revision], operation)
				effects[operation]++
			}
		}
		if effects[operation] == 0 {
			removed = append(removed, operation)
		}
	}

	// Of several identical requests, the earliest can explain whatever a later one can.
	for revision, candidates := range causes {
		first := candidates[0]
		differs := func(other *porcupine.Operation) bool { return !reflect.DeepEqual(other.Input, first.Input) }
		if effects[first] > 1 || slices.ContainsFunc(candidates, differs) || mayBeRevocation(operations, unexplained[revision]) {
			continue
		}
		first.Output = model.MaybeEtcdResponse{Persisted: true, PersistedRevision: revision}
		first.Return = max(first.Return, firstObservation(operations, revision))
		removed = append(removed, candidates[1:]...)
	}

	for _, operation := range removed {
		operation.Input = nil
	}
	for i := range reports {
		reports[i].KeyValue = slices.DeleteFunc(reports[i].KeyValue, func(it porcupine.Operation) bool { return it.Input == nil })
	}
	return reports
}

func unpack(operation *porcupine.Operation) (model.EtcdRequest, model.MaybeEtcdResponse) {
	return operation.Input.(model.EtcdRequest), operation.Output.(model.MaybeEtcdResponse)
}

// unexplainedChanges returns the first change of each revision that no response acknowledges.
func unexplainedChanges(operations []*porcupine.Operation, history []model.EtcdRequest) map[int64]model.EtcdOperation {
	changes := map[int64]model.EtcdOperation{}
	for i, request := range history {
		if request.Type == model.Txn {
			changes[int64(i)+2] = request.Txn.OperationsOnSuccess[0]
		}
	}
	for _, operation := range operations {
		if request, response := unpack(operation); len(acknowledgedChanges(request, response)) > 0 {
			delete(changes, response.Revision)
		}
	}
	return changes
}

func canCause(txn *model.TxnRequest, change model.EtcdOperation) bool {
	return slices.ContainsFunc(txn.AllOperations(), func(write model.EtcdOperation) bool {
		// The committed history does not have the leases.
		write.Put.LeaseID = 0
		return write.Type == change.Type && write.Put == change.Put && write.Delete == change.Delete
	})
}

// mayBeRevocation reports whether the change deletes a key that any request attaches to a lease.
func mayBeRevocation(operations []*porcupine.Operation, change model.EtcdOperation) bool {
	attaches := func(write model.EtcdOperation) bool {
		return write.Put.LeaseID != 0 && write.Put.Key == change.Delete.Key
	}
	return slices.ContainsFunc(operations, func(operation *porcupine.Operation) bool {
		request, _ := unpack(operation)
		return request.Type == model.Txn && slices.ContainsFunc(request.Txn.AllOperations(), attaches)
	})
}

// firstObservation returns when a response first showed that the store had reached the revision.
// Without such a response, it is later than all requests, but leaves room to append one.
func firstObservation(operations []*porcupine.Operation, revision int64) int64 {
	first := int64(math.MaxInt64 / 2)
	for _, operation := range operations {
		if _, response := unpack(operation); response.Revision >= revision {
			first = min(first, operation.Return)
		}
	}
	return first
}

func TestKnownOutcomes(t *testing.T) {
	remove := func(key string) model.EtcdRequest {
		return model.EtcdRequest{Type: model.Txn, Txn: &model.TxnRequest{OperationsOnSuccess: []model.EtcdOperation{deleteKey(key)}}}
	}
	compact := model.EtcdRequest{Type: model.Compact, Compact: &model.CompactRequest{Revision: 9}}
	failed := func(call int64, request model.EtcdRequest, err string) porcupine.Operation {
		return porcupine.Operation{Input: request, Output: model.MaybeEtcdResponse{Error: err}, Call: call, Return: call + 1}
	}
	deleted := &model.TxnResponse{Results: []model.EtcdOperationResult{{Deleted: 1}}}
	response := model.MaybeEtcdResponse{EtcdResponse: model.EtcdResponse{Revision: 5, Txn: deleted}}

	history := []model.EtcdRequest{remove("once"), remove("twice"), remove("twice"), remove("acknowledged"), compact}
	kept := []porcupine.Operation{
		{Input: remove("acknowledged"), Output: response, Call: 8, Return: 9},
		failed(1, remove("twice"), "timeout"),
		failed(1, compact, "timeout"),
	}
	operations := append(slices.Clone(kept),
		failed(3, remove("once"), "timeout"),
		failed(1, remove("once"), "timeout"),
		failed(1, remove("acknowledged"), "timeout"),
		failed(1, remove("never"), "timeout"),
		failed(1, compact, rpctypes.ErrFutureRev.Error()),
	)

	settled := porcupine.Operation{Input: remove("once"), Output: model.MaybeEtcdResponse{Persisted: true, PersistedRevision: 2}, Call: 1, Return: 9}
	require.Equal(t, append(kept, settled), withKnownOutcomes([]report.ClientReport{{KeyValue: operations}}, history)[0].KeyValue)
}
