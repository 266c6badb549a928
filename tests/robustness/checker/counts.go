package main

import (
	"cmp"
	"errors"
	"fmt"
	"strings"

	"github.com/anishathalye/porcupine"
	"go.etcd.io/etcd/tests/v3/robustness/model"
	"go.etcd.io/etcd/tests/v3/robustness/report"
)

// counts says what a history holds, by kind.
type counts map[string]int

// A history with less than this shows too little to pass.
var leastWork = counts{
	"writes": 50, "slow writes": 1, "reads": 20, "reads in pairs": 2, "reads of a revision": 1,
	"watch events": 50, "progress notifications": 1,
}

func count(reports []report.ClientReport) counts {
	found := counts{}
	for _, client := range reports {
		for _, op := range client.KeyValue {
			found[kindOf(op)]++
			if isAnswered(op) {
				found["answered operations"]++
			}
		}
		found["watches"] += len(client.Watch)
		found["watch events"] += client.WatchEventCount()
		for _, watch := range client.Watch {
			for _, answer := range watch.Responses {
				if answer.IsProgressNotify {
					found["progress notifications"]++
				}
			}
		}
	}
	return found
}

func kindOf(op porcupine.Operation) string {
	request := requestOf(op)
	switch {
	case !isAnswered(op) && request.IsRead():
		return "unanswered reads"
	case !isAnswered(op):
		return "unanswered writes"
	case request.Type == model.Compact:
		return "compactions"
	case request.Type == model.LeaseGrant || request.Type == model.LeaseRevoke:
		return "lease calls"
	case request.Type == model.Range && request.Range.Revision != 0:
		return "reads of a revision"
	case request.Type == model.Range && request.Range.Start == slowKey:
		return "reads in pairs"
	case request.Type == model.Range && request.Range.Start == probeKey:
		return "reads of probes"
	case request.Type == model.Range:
		return "reads"
	case !hasChanged(op):
		return "writes that changed nothing"
	}
	first := request.Txn.AllOperations()[0]
	switch key := cmp.Or(first.Put.Key, first.Delete.Key); {
	case key == slowKey:
		return "slow writes"
	case strings.HasPrefix(key, probeKey) || strings.HasPrefix(key, ballastPrefix):
		return "writes of probes and ballast"
	}
	return "writes"
}

func (found counts) checkWork() (err error) {
	for kind, least := range leastWork {
		if found[kind] < least {
			err = errors.Join(err, fmt.Errorf("too little work: %d %s, not %d", found[kind], kind, least))
		}
	}
	return err
}
