package main

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/tests/v3/robustness/client"
)

const (
	progressPause   = 300 * time.Millisecond
	compactionPause = 2 * time.Second
	// A compaction leaves up to this many revisions. Some watches then resume after a fault, and some cannot.
	revisionsLeftMax = 400
)

// startWitnesses watches all changes on each node. Their events tell which unanswered writes took effect.
func (r *recording) startWitnesses(ctx context.Context) error {
	nodes, err := r.clientsByNode()
	for at, node := range nodes {
		r.witnesses.Go(func() { witness(ctx, node, &r.witnessed[at]) })
		// A request fails while the node is away. The counts show whether notifications came.
		r.repeat(ctx, progressPause, func(ctx context.Context) { _ = node.RequestProgress(ctx) })
	}
	return err
}

func witness(ctx context.Context, node *client.RecordingClient, last *atomic.Int64) {
	const withPrefix, withProgress, withPrevious = true, true, true
	for next := int64(1); ctx.Err() == nil; time.Sleep(retryPause) {
		for answer := range node.Watch(ctx, watchedPrefix, next, withPrefix, withProgress, withPrevious) {
			for _, event := range answer.Events {
				last.Store(event.Kv.ModRevision)
			}
			next = max(next, last.Load()+1, answer.CompactRevision)
		}
	}
}

// awaitWitnesses finds a watch that has gone silent, which etcd's rules would let pass.
func (r *recording) awaitWitnesses(ctx context.Context, revision int64) error {
	return retry(ctx, func(context.Context) error {
		for at, endpoint := range r.endpoints {
			if last := r.witnessed[at].Load(); last < revision {
				return fmt.Errorf("the watch on %s stays at revision %d of %d", endpoint, last, revision)
			}
		}
		return nil
	})
}

// startCompactions compacts only what a witness has got, so that no event escapes all of them.
func (r *recording) startCompactions(ctx context.Context) error {
	cluster, err := r.clients.NewClient(r.endpoints)
	if err != nil {
		return err
	}
	var compacted int64
	r.repeat(ctx, compactionPause, func(ctx context.Context) {
		witnessed := r.witnessed[rand.N(len(r.witnessed))].Load()
		if revision := witnessed - rand.Int64N(revisionsLeftMax); revision > compacted {
			compacted = revision
			_, _ = cluster.Compact(ctx, revision)
		}
	})
	return nil
}
