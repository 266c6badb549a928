package main

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"slices"
	"strconv"

	"github.com/anishathalye/porcupine"
	"go.etcd.io/etcd/tests/v3/robustness/model"
	"go.etcd.io/etcd/tests/v3/robustness/report"
)

// No client reads or watches this key. A put of it stands for a revision that a lease call took.
const fillerKey = "filler"

// changes are those of one revision: the new value by key, or the zero value for a deletion.
type changes map[string]model.ValueOrHash

// A writeLog has the request of each revision. etcd's tests read that from etcd's files; here it is derived
// from the answers, and from events where an answer is missing.
//
// The log only chooses among the outcomes that an unanswered write may have had, and changes no answer. So
// a wrong log can fail a linearizable history, but cannot pass another one.
type writeLog struct {
	requests []model.EtcdRequest
	// The answered calls, the unanswered writes that took effect, and the fillers.
	operations       []porcupine.Operation
	settled, fillers int

	state model.EtcdState
	// What may have made a revision that no answer of a transaction names, in the order of preference.
	candidates []porcupine.Operation
	leaseCalls []porcupine.Operation
	lastStream int
}

func requestOf(op porcupine.Operation) model.EtcdRequest { return op.Input.(model.EtcdRequest) }

func answerOf(op porcupine.Operation) model.MaybeEtcdResponse {
	return op.Output.(model.MaybeEtcdResponse)
}

func isAnswered(op porcupine.Operation) bool { return answerOf(op).Error == "" }

// operationsOf returns the calls of all clients, by their start.
func operationsOf(reports []report.ClientReport) []porcupine.Operation {
	var all []porcupine.Operation
	for _, client := range reports {
		all = append(all, client.KeyValue...)
	}
	slices.SortStableFunc(all, func(a, b porcupine.Operation) int { return cmp.Compare(a.Call, b.Call) })
	return all
}

// hasChanged tells whether this is a transaction whose answer says that it changed a key.
func hasChanged(op porcupine.Operation) bool {
	answer := answerOf(op).Txn
	if answer == nil {
		return false
	}
	steps := requestOf(op).Txn.OperationsOnSuccess
	if answer.Failure {
		steps = requestOf(op).Txn.OperationsOnFailure
	}
	isPut := func(step model.EtcdOperation) bool { return step.Type == model.PutOperation }
	hasDeleted := func(result model.EtcdOperationResult) bool { return result.Deleted > 0 }
	return slices.ContainsFunc(steps, isPut) || slices.ContainsFunc(answer.Results, hasDeleted)
}

func deriveLog(reports []report.ClientReport, leaseRevisions bool) (*writeLog, error) {
	all, events := operationsOf(reports), eventsByRevision(reports)
	last := report.OperationsMaxRevision(reports)
	for revision := range events {
		last = max(last, revision)
	}
	writes := map[int64]model.EtcdRequest{}
	for _, op := range all {
		if hasChanged(op) {
			writes[answerOf(op).Revision] = requestOf(op)
		}
	}
	log := newLog(all)
	for revision := int64(2); revision <= last; revision++ {
		if request, isKnown := writes[revision]; isKnown {
			log.add(request)
			continue
		}
		shown := firstShown(all, revision)
		if seen := events[revision]; seen != nil {
			if !log.settle(revision, shown, seen) {
				return nil, fmt.Errorf("no request explains the events of revision %d: %v", revision, seen)
			}
		} else if !leaseRevisions || !log.fill(revision, shown) {
			return nil, fmt.Errorf("no request explains revision %d, which has no events", revision)
		}
	}
	return log, nil
}

func newLog(all []porcupine.Operation) *writeLog {
	keys := append(model.ModelKeys(all), fillerKey)
	log := &writeLog{state: model.DeterministicModel(keys).Init().(model.EtcdState)}
	var revokes, lostTxns, lostRevokes []porcupine.Operation
	for _, op := range all {
		log.lastStream = max(log.lastStream, op.ClientId)
		kind := requestOf(op).Type
		if isAnswered(op) {
			log.operations = append(log.operations, op)
		}
		if kind == model.LeaseGrant || kind == model.LeaseRevoke {
			log.leaseCalls = append(log.leaseCalls, op)
		}
		switch {
		case kind == model.LeaseGrant && isAnswered(op):
			// Its place in the log has no bearing on events.
			log.add(requestOf(op))
		case kind == model.LeaseRevoke && isAnswered(op):
			revokes = append(revokes, op)
		case kind == model.LeaseRevoke:
			lostRevokes = append(lostRevokes, op)
		case kind == model.Txn && !isAnswered(op):
			lostTxns = append(lostTxns, op)
		}
	}
	// A delete and a revoke can have the same events. Only the delete leaves the lease to later requests.
	log.candidates = slices.Concat(revokes, lostTxns, lostRevokes)
	return log
}

func (log *writeLog) add(request model.EtcdRequest) {
	log.requests = append(log.requests, request)
	log.state, _ = log.state.Step(request)
}

// settle adds a candidate that makes exactly these changes in etcd's model, if there is one.
func (log *writeLog) settle(revision, shown int64, seen changes) bool {
	for at, op := range log.candidates {
		if op.Call >= shown || isAnswered(op) && answerOf(op).Revision != revision {
			continue
		}
		if after, _ := log.state.Step(requestOf(op)); !maps.Equal(changesBetween(log.state, after), seen) {
			continue
		}
		log.candidates = slices.Delete(log.candidates, at, at+1)
		log.add(requestOf(op))
		if !isAnswered(op) {
			log.addOperation(requestOf(op), revision, op.Call, shown)
			log.settled++
		}
		return true
	}
	return false
}

// fill adds a filler if a lease call can have taken this revision. One call can take several, because etcd's
// client repeats it after an error.
func (log *writeLog) fill(revision, shown int64) bool {
	for _, op := range log.leaseCalls {
		if op.Call < shown && (!isAnswered(op) || answerOf(op).Revision >= revision) {
			put := model.PutOptions{Key: fillerKey, Value: model.ToValueOrHash(strconv.FormatInt(revision, 10))}
			steps := []model.EtcdOperation{{Type: model.PutOperation, Put: put}}
			request := model.EtcdRequest{Type: model.Txn, Txn: &model.TxnRequest{OperationsOnSuccess: steps}}
			log.add(request)
			from := max(op.Call, min(lastCallBelow(log.operations, revision), shown-1))
			log.addOperation(request, revision, from, shown)
			log.fillers++
			return true
		}
	}
	return false
}

func (log *writeLog) addOperation(request model.EtcdRequest, revision, from, to int64) {
	log.lastStream++
	outcome := model.MaybeEtcdResponse{Persisted: true, PersistedRevision: revision}
	log.operations = append(log.operations,
		porcupine.Operation{ClientId: log.lastStream, Input: request, Output: outcome, Call: from, Return: to})
}

// firstShown returns the time of the first answer with this revision or a later one.
func firstShown(all []porcupine.Operation, revision int64) int64 {
	first := int64(math.MaxInt64)
	for _, op := range all {
		if op.Return < first && answerOf(op).Revision >= revision {
			first = op.Return
		}
	}
	return first
}

// lastCallBelow returns the last start of a call that saw an earlier revision. The revision was made after
// that, and a short interval keeps the search small.
func lastCallBelow(all []porcupine.Operation, revision int64) (last int64) {
	for _, op := range all {
		if seen := answerOf(op).Revision; 0 < seen && seen < revision {
			last = max(last, op.Call)
		}
	}
	return last
}

func eventsByRevision(reports []report.ClientReport) map[int64]changes {
	events := map[int64]changes{}
	for _, client := range reports {
		for _, watch := range client.Watch {
			for _, answer := range watch.Responses {
				for _, event := range answer.Events {
					if events[event.Revision] == nil {
						events[event.Revision] = changes{}
					}
					events[event.Revision][event.Key] = event.Value
				}
			}
		}
	}
	return events
}

func changesBetween(before, after model.EtcdState) changes {
	made := changes{}
	for at, key := range before.Keys {
		switch value := after.KeyValues[at]; {
		case value == nil && before.KeyValues[at] != nil:
			made[key] = model.ValueOrHash{}
		case value != nil && value.ModRevision > before.Revision:
			made[key] = value.Value
		}
	}
	return made
}
