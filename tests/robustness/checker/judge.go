package main

import (
	"errors"
	"fmt"
	"time"

	"github.com/anishathalye/porcupine"
	"go.etcd.io/etcd/tests/v3/robustness/model"
	"go.etcd.io/etcd/tests/v3/robustness/report"
	"go.etcd.io/etcd/tests/v3/robustness/validate"
	"go.uber.org/zap"
)

type rules struct {
	// Whether a grant or a revoke may raise the revision without changing a key.
	leaseRevisions bool
	// Whether the traffic changes only one key in each revision.
	uniqueRevisions bool
	timeout         time.Duration
	logger          *zap.Logger
}

// judge returns no error only if each of etcd's validations has run to its end and passed.
func judge(reports []report.ClientReport, rules rules) (validate.RobustnessResult, counts, error) {
	counts := count(reports)
	log, err := deriveLog(reports, rules.leaseRevisions)
	if err != nil {
		return validate.RobustnessResult{}, counts, errors.Join(err, findStepBack(operationsOf(reports)))
	}
	counts["unanswered writes that took effect"] = log.settled
	counts["revisions of lease calls"] = log.fillers
	judged := []report.ClientReport{{KeyValue: log.operations}}
	for _, client := range reports {
		judged = append(judged, report.ClientReport{ClientID: client.ClientID, Watch: client.Watch})
	}
	config := validate.Config{ExpectRevisionUnique: rules.uniqueRevisions}
	result := validate.ValidateAndReturnVisualize(rules.logger, config, judged, log.requests, rules.timeout)
	if err := result.Error(); err != nil {
		return result, counts, errors.Join(err, findStepBack(operationsOf(reports)))
	}
	// etcd reports no error for a validation that it has skipped.
	for _, part := range []validate.Result{result.Linearization.Result, result.Watch, result.Serializable} {
		if part.Status != validate.Success {
			return result, counts, errors.New("a validation did not run")
		}
	}
	return result, counts, nil
}

// findStepBack explains a failure, and decides nothing. It names a call that got an older revision than
// another call had got before it began.
func findStepBack(all []porcupine.Operation) error {
	revisions := make([]int64, len(all))
	for at, op := range all {
		revisions[at] = answerOf(op).Revision
	}
	for later, revision := range revisions {
		for earlier := later - 1; earlier >= 0 && revision > 0; earlier-- {
			if revisions[earlier] > revision && all[earlier].Return < all[later].Call {
				return fmt.Errorf("the revision went back:\n  %s\n  %s",
					describe(all[earlier]), describe(all[later]))
			}
		}
	}
	return nil
}

func describe(op porcupine.Operation) string {
	return fmt.Sprintf("%v to %v, member %x, revision %d: %.100s",
		time.Duration(op.Call), time.Duration(op.Return), answerOf(op).MemberID, answerOf(op).Revision,
		model.NonDeterministicModel(nil).DescribeOperation(op.Input, op.Output))
}
