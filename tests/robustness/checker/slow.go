package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/tests/v3/robustness/client"
	"go.etcd.io/etcd/tests/v3/robustness/model"
	"go.etcd.io/etcd/tests/v3/robustness/report"
	"go.uber.org/zap"
)

const (
	ballastPrefix = "ballast/"
	ballastWrites = 32
	// The default limit of both stores.
	stepsPerTxn = 128

	slowKey        = "/slow"
	slowWritePause = 500 * time.Millisecond
	pairReaders    = 2
	// For one reader beside one slow write. It bounds the history while a fault holds that write up.
	pairsMax  = 50
	pairPause = 2 * time.Millisecond
)

func ballastKey(number int) string { return fmt.Sprintf("%s%05d", ballastPrefix, number) }

// writeBallast writes the keys that slow writes compare. They never change. etcd's model copies all its keys
// at each step, so the history has only the first key of each transaction.
func (r *recording) writeBallast(ctx context.Context) (written report.ClientReport, err error) {
	ids, base := r.clients.IdentityProvider(), r.clients.BaseTime()
	written.ClientID = ids.NewClientID()
	nodes, err := r.clientsByNode()
	if err != nil {
		return written, err
	}
	// The model demands a read that shows the empty store.
	for _, node := range nodes {
		if err := errors.Join(read(ctx, node), node.Close()); err != nil {
			return written, fmt.Errorf("the first read: %w", err)
		}
	}
	writer, err := clientv3.New(clientv3.Config{Endpoints: r.endpoints, Logger: zap.NewNop()})
	if err != nil {
		return written, err
	}
	defer func() { err = errors.Join(err, writer.Close()) }()
	history := model.NewAppendableHistory(ids)
	for number := range ballastWrites {
		var puts []clientv3.Op
		for step := range stepsPerTxn {
			puts = append(puts, clientv3.OpPut(ballastKey(number*stepsPerTxn+step), ""))
		}
		first, begun := ballastKey(number*stepsPerTxn), time.Since(base)
		isNew := clientv3.Compare(clientv3.Version(first), "=", 0)
		// Nobody else writes yet, so a second attempt answers with the revision of the first.
		err := retry(ctx, func(ctx context.Context) error {
			answer, err := writer.Txn(ctx).If(isNew).Then(puts...).Commit()
			if err == nil {
				put := &clientv3.PutResponse{Header: answer.Header}
				history.AppendPut(first, "", begun, time.Since(base), put, nil)
			}
			return err
		})
		if err != nil {
			return written, fmt.Errorf("writing the ballast: %w", err)
		}
	}
	written.KeyValue = history.Operations()
	return written, nil
}

// startSlowWrites makes writes that take long to apply, so that one node can show a write that another has
// not applied yet. Readers look for that moment.
func (r *recording) startSlowWrites(ctx context.Context, scans int) error {
	var clients [1 + pairReaders][]*client.RecordingClient
	for at := range clients {
		var err error
		if clients[at], err = r.clientsByNode(); err != nil {
			return err
		}
	}
	writers, readers := clients[0], clients[1:]
	// The model takes this for a comparison of the first key, which has the same result.
	scan := clientv3.Compare(clientv3.Version(ballastKey(0)), "=", 1).
		WithRange(ballastKey(ballastWrites * stepsPerTxn))
	comparisons := slices.Repeat([]clientv3.Cmp{scan}, scans)
	r.repeat(ctx, slowWritePause, func(ctx context.Context) {
		var reading sync.WaitGroup
		answered := make(chan struct{})
		for _, nodes := range readers {
			reading.Go(func() { readPairs(ctx, nodes, answered) })
		}
		put := clientv3.OpPut(slowKey, r.uniqueValue())
		_, _ = writers[rand.N(len(writers))].Txn(ctx).If(comparisons...).Then(put).Commit()
		close(answered)
		reading.Wait()
	})
	return nil
}

// readPairs asks one node, and at once another.
func readPairs(ctx context.Context, nodes []*client.RecordingClient, until <-chan struct{}) {
	pair := rand.Perm(len(nodes))[:2]
	for range pairsMax {
		for _, node := range pair {
			if _, err := nodes[node].Get(ctx, slowKey); err != nil {
				return
			}
		}
		select {
		case <-until:
			return
		case <-time.After(pairPause):
		}
	}
}
