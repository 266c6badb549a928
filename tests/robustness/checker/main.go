// Command checker records one history with etcd's client, and has etcd's robustness packages judge it.
//
//	checker [OPTION...] FOLDER ENDPOINT...   records and judges; keeps a history that fails in FOLDER
//	checker [OPTION...] FOLDER               judges the history in FOLDER again
//
// It records until its input ends, and obeys the commands in commands.go meanwhile. Its last line has the counts of
// a history that passed, as JSON.
package main

import (
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/anishathalye/porcupine"
	"go.etcd.io/etcd/tests/v3/robustness/report"
	"go.etcd.io/etcd/tests/v3/robustness/validate"
	"go.uber.org/zap"
)

func main() {
	if err := run(); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func run() error {
	name := flag.String("traffic", "leases", "puts, leases, kubernetes or churn")
	scans := flag.Int("scans", 1, "how many times a slow write compares all ballast keys")
	leaseRevisions := flag.Bool("lease-revisions", true, "a lease call may raise the revision, as in Vaylix")
	timeout := flag.Duration("timeout", 2*time.Minute, "for the search of a linearization")
	flag.Parse()
	mix, isKnown := mixes[*name]
	if !isKnown || flag.NArg() == 0 {
		flag.Usage()
		os.Exit(2)
	}
	folder, endpoints := flag.Arg(0), flag.Args()[1:]
	logger := zap.NewExample(zap.IncreaseLevel(zap.ErrorLevel))
	rules := rules{leaseRevisions: *leaseRevisions, timeout: *timeout, logger: logger}
	if len(endpoints) == 0 {
		return judgeAgain(folder, rules)
	}

	rules.uniqueRevisions = mix.ExpectUniqueRevision()
	reports, err := record(endpoints, mix, *scans)
	result, counts, verdict := judge(reports, rules)
	if err = errors.Join(err, verdict, counts.checkWork()); err != nil {
		return errors.Join(err, keep(folder, reports, rules, result.Linearization))
	}
	return json.NewEncoder(os.Stdout).Encode(counts)
}

func judgeAgain(folder string, rules rules) error {
	detail, err := report.LoadTrafficDetail(folder)
	if err != nil {
		return err
	}
	reports, err := report.LoadClientReports(folder)
	if err != nil {
		return err
	}
	rules.uniqueRevisions = detail.ExpectUniqueRevision
	_, counts, err := judge(reports, rules)
	if err != nil {
		return err
	}
	return json.NewEncoder(os.Stdout).Encode(counts)
}

// keep writes the history as it was recorded, in etcd's format, and Porcupine's picture of a violation.
func keep(folder string, reports []report.ClientReport, rules rules, found validate.LinearizationResult) error {
	// SaveEtcdData deletes what the folder holds, so the folder must be new.
	if err := os.Mkdir(folder, 0o700); err != nil {
		return err
	}
	detail := report.TrafficDetail{ExpectUniqueRevision: rules.uniqueRevisions}
	kept, err := report.NewTestReport(rules.logger, folder, nil, &detail)
	if err != nil {
		return err
	}
	kept.SetClientReports(reports)
	if err := kept.SaveEtcdData(); err != nil || found.Status != validate.Failure {
		return err
	}
	return porcupine.VisualizePath(found.Model, found.Info, filepath.Join(folder, "history.html"))
}
