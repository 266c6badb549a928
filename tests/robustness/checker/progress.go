package main

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/tests/v3/robustness/client"
	"go.uber.org/zap"
)

var errEnded = errors.New("the watch has ended")

// A standby is a client that knows all nodes. Before a fault, it opens a watch and waits for a lock on one node.
// It only watches, so the history needs no record of it.
//
// etcd's model has no lease expiry. So a lock is a key without a lease, and its waiter watches for the deletion.
type standby struct {
	client        *clientv3.Client
	lockKey       string
	lockRevision  int64
	watch, waiter clientv3.WatchChan
}

// standbys has one standby for each node.
type standbys []*standby

func (all standbys) close() {
	for _, one := range all {
		// Close reports only that it has canceled the client's context.
		_ = one.client.Close()
	}
}

// startStandbys takes one lock through each node, and starts a standby there. It returns them also with an error.
func (r *recording) startStandbys(ctx context.Context, nodes []*client.RecordingClient) (standbys, error) {
	var all standbys
	for at, node := range nodes {
		one := &standby{lockKey: probeKey + "/lock" + strconv.Itoa(at)}
		var err error
		if one.lockRevision, err = put(ctx, node, one.lockKey, r.uniqueValue); err != nil {
			return all, err
		}
		// gRPC sends no pings more often than this.
		config := clientv3.Config{Endpoints: node.Endpoints(), DialKeepAliveTime: 10 * time.Second,
			DialKeepAliveTimeout: requestTimeout, Logger: zap.NewNop()}
		if one.client, err = clientv3.New(config); err != nil {
			return all, err
		}
		all = append(all, one)
		if err := one.start(ctx); err != nil {
			return all, fmt.Errorf("%s opens no watch: %w", r.endpoints[at], err)
		}
		// The stream of the watches stays on its node until it breaks.
		one.client.SetEndpoints(r.endpoints...)
	}
	return all, nil
}

func (s *standby) start(ctx context.Context) (err error) {
	if s.watch, err = s.open(ctx, probeKey); err != nil {
		return err
	}
	s.waiter, err = s.open(ctx, s.lockKey)
	return err
}

func (s *standby) open(ctx context.Context, key string) (watch clientv3.WatchChan, err error) {
	// Without this, etcd's API lets a node that has no leader keep its watches.
	ctx = clientv3.WithRequireLeader(ctx)
	err = retry(ctx, func(context.Context) error {
		watch = s.client.Watch(ctx, key, clientv3.WithCreatedNotify())
		if response := <-watch; !response.Created {
			return errors.Join(errEnded, response.Err())
		}
		return nil
	})
	return watch, err
}

// awaitProgress requires a write and a read of each healthy node. Then each standby must see a later write and
// get its lock. A faulty node may end a watch, so that its client moves, but must not leave it silent.
//
// The standby of a frozen node is left out, because its client needs ten seconds to notice that.
func (r *recording) awaitProgress(
	ctx context.Context, nodes []*client.RecordingClient, waiting standbys, states []string,
) error {
	var healthy []*client.RecordingClient
	for at, node := range nodes {
		if states[at] == "healthy" {
			healthy = append(healthy, node)
		}
	}
	written, err := r.writeThroughEach(ctx, healthy)
	if err != nil {
		return err
	}
	for _, node := range healthy {
		if err := read(ctx, node); err != nil {
			return fmt.Errorf("%s serves no read: %w", node.Endpoints()[0], err)
		}
	}
	problems := make([]error, len(nodes))
	var checks sync.WaitGroup
	for at, one := range waiting {
		if states[at] == "frozen" {
			continue
		}
		refuge := healthy[0]
		if states[at] == "healthy" {
			refuge = nodes[at]
		}
		checks.Go(func() {
			var watchErr error
			var watching sync.WaitGroup
			watching.Go(func() { watchErr = one.awaitWrite(ctx, refuge, written) })
			lockErr := one.awaitLock(ctx, refuge, r.uniqueValue)
			watching.Wait()
			if err := errors.Join(watchErr, lockErr); err != nil {
				problems[at] = fmt.Errorf("on the %s node %s: %w", states[at], r.endpoints[at], err)
			}
		})
	}
	checks.Wait()
	return errors.Join(problems...)
}

// awaitWrite resumes the watch on the refuge, a healthy node, if it has ended.
func (s *standby) awaitWrite(ctx context.Context, refuge *client.RecordingClient, revision int64) error {
	err := awaitEvent(s.watch, revision)
	if errors.Is(err, errEnded) {
		err = retry(ctx, func(ctx context.Context) error {
			const withPrefix, withProgress, withPrevious = false, false, false
			return awaitEvent(refuge.Watch(ctx, probeKey, revision, withPrefix, withProgress, withPrevious), revision)
		})
	}
	if err != nil {
		return fmt.Errorf("a watch misses revision %d: %w", revision, err)
	}
	return nil
}

// awaitLock releases the lock. The waiter takes it when it sees the release, or when its watch ends.
func (s *standby) awaitLock(ctx context.Context, refuge *client.RecordingClient, value func() string) error {
	err := retry(ctx, func(ctx context.Context) error {
		_, err := refuge.Delete(ctx, s.lockKey)
		return err
	})
	if err != nil {
		return fmt.Errorf("a lock is not released: %w", err)
	}
	if err := awaitEvent(s.waiter, s.lockRevision+1); err != nil && !errors.Is(err, errEnded) {
		return fmt.Errorf("a lock waiter misses its turn: %w", err)
	}
	isFree := clientv3.Compare(clientv3.ModRevision(s.lockKey), "=", 0)
	// Nobody else takes this lock. If the key exists, an earlier attempt has created it.
	err = retry(ctx, func(ctx context.Context) error {
		_, err := refuge.Txn(ctx).If(isFree).Then(clientv3.OpPut(s.lockKey, value())).Commit()
		return err
	})
	if err != nil {
		return fmt.Errorf("a free lock is not taken: %w", err)
	}
	return nil
}

// awaitEvent waits for an event of this revision or a later one. A compaction counts too: it tells the client to
// read the key again.
func awaitEvent(watch clientv3.WatchChan, revision int64) error {
	timeout := time.After(hangTimeout)
	for {
		select {
		case <-timeout:
			return errors.New("the watch is silent")
		case response, isOpen := <-watch:
			if !isOpen {
				return errEnded
			}
			events := response.Events
			if response.CompactRevision != 0 || len(events) > 0 && events[len(events)-1].Kv.ModRevision >= revision {
				return nil
			}
		}
	}
}
