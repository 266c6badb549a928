package main

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/tests/v3/robustness/client"
	"go.etcd.io/etcd/tests/v3/robustness/identity"
	"go.etcd.io/etcd/tests/v3/robustness/report"
	"go.etcd.io/etcd/tests/v3/robustness/traffic"
	"go.uber.org/zap"
	"golang.org/x/time/rate"
)

const (
	// All keys but the ballast and the filler begin with this.
	watchedPrefix = "/"
	probeKey      = "/probe"

	requestsPerSecond = 120
	// Shorter than most faults, so that some writes take effect after their clients gave up.
	requestTimeout = time.Second
	// Only a hang takes this long.
	hangTimeout = time.Minute
	retryPause  = 100 * time.Millisecond
)

var mixes = map[string]traffic.Traffic{
	"puts":       traffic.EtcdPut,
	"leases":     traffic.EtcdPutDeleteLease,
	"kubernetes": traffic.Kubernetes,
	"churn":      traffic.KubernetesCreateDelete,
}

// A recording has the clients of one round. They record each error in the history, so the loops that make
// traffic do not look at errors.
type recording struct {
	endpoints []string
	clients   *client.ClientSet
	// Closed when the traffic is to end. The witnesses go on until their context ends.
	finish             chan struct{}
	traffic, witnesses sync.WaitGroup
	// By node, the revision of the last event that its witness got.
	witnessed []atomic.Int64
}

// record runs clients on an empty cluster until the input ends. It returns their history also with an error.
func record(endpoints []string, mix traffic.Traffic, scans int) ([]report.ClientReport, error) {
	traffic.RequestTimeout = requestTimeout
	r := recording{
		endpoints: endpoints,
		clients:   client.NewSet(identity.NewIDProvider(), time.Now()),
		finish:    make(chan struct{}),
		witnessed: make([]atomic.Int64, len(endpoints)),
	}
	ctx, cancel := context.WithCancel(context.Background())
	ballast, err := r.writeBallast(ctx)
	if err == nil {
		err = r.run(ctx, mix, scans)
	}
	cancel()
	r.traffic.Wait()
	r.witnesses.Wait()
	return append(r.clients.Reports(), ballast), err
}

func (r *recording) run(ctx context.Context, mix traffic.Traffic, scans int) error {
	probes, err := r.clientsByNode()
	if err != nil {
		return err
	}
	// Some requests of etcd's traffic have no timeout.
	trafficCtx, cancel := context.WithCancel(ctx)
	defer cancel()
	err = errors.Join(r.startWitnesses(ctx), r.startMix(trafficCtx, mix),
		r.startSlowWrites(trafficCtx, scans), r.startCompactions(trafficCtx))
	if err != nil {
		return err
	}
	if err := r.obey(ctx, probes); err != nil {
		return err
	}
	close(r.finish)
	time.AfterFunc(requestTimeout, cancel)
	r.traffic.Wait()
	last, err := r.writeThroughEach(ctx, probes)
	if err != nil {
		return err
	}
	return r.awaitWitnesses(ctx, last)
}

// startMix starts etcd's own traffic. Some of its clients stay with one node, and the others know all nodes.
func (r *recording) startMix(ctx context.Context, mix traffic.Traffic) error {
	limiter := rate.NewLimiter(requestsPerSecond, requestsPerSecond/10)
	keys, objects := traffic.NewKeyStore(10, watchedPrefix+"key"), traffic.NewKubernetesStorage()
	callers, watchers := traffic.KeyValueMedium, traffic.WatchDefault
	watchers.MemberClientCount, watchers.ClusterClientCount = len(r.endpoints), 1
	calls := traffic.RunTrafficLoopParam{
		QPSLimiter: limiter, KeyStore: keys, Storage: objects, Finish: r.finish,
		IDs: r.clients.IdentityProvider(), LeaseIDStorage: identity.NewLeaseIDStorage(),
		NonUniqueRequestConcurrencyLimiter: traffic.NewConcurrencyLimiter(callers.MaxNonUniqueRequestConcurrency),
	}
	watches := traffic.RunWatchLoopParam{
		QPSLimiter: limiter, KeyStore: keys, Storage: objects, Finish: r.finish,
		Config: watchers, Logger: zap.NewNop(),
	}
	return errors.Join(
		traffic.SimulateKeyValueTraffic(ctx, &r.traffic, &callers, r.endpoints, r.clients, mix, calls),
		traffic.SimulateWatchTraffic(ctx, &r.traffic, &watchers, r.endpoints, r.clients, mix, watches))
}

// writeThroughEach returns the revision of its last write.
func (r *recording) writeThroughEach(ctx context.Context, nodes []*client.RecordingClient) (int64, error) {
	var revision int64
	for _, node := range nodes {
		var err error
		if revision, err = put(ctx, node, probeKey, r.uniqueValue); err != nil {
			return 0, err
		}
	}
	return revision, nil
}

// put writes a new value in each attempt, and returns the revision of the one that succeeds.
func put(ctx context.Context, node *client.RecordingClient, key string, value func() string) (int64, error) {
	var revision int64
	err := retry(ctx, func(ctx context.Context) error {
		answer, err := node.Put(ctx, key, value())
		if err == nil {
			revision = answer.Header.Revision
		}
		return err
	})
	if err != nil {
		return 0, fmt.Errorf("%s serves no write: %w", node.Endpoints()[0], err)
	}
	return revision, nil
}

func read(ctx context.Context, node *client.RecordingClient) error {
	return retry(ctx, func(ctx context.Context) error {
		_, err := node.Get(ctx, probeKey)
		return err
	})
}

func (r *recording) clientsByNode() ([]*client.RecordingClient, error) {
	var clients []*client.RecordingClient
	for _, endpoint := range r.endpoints {
		made, err := r.clients.NewClient([]string{endpoint})
		if err != nil {
			return nil, err
		}
		clients = append(clients, made)
	}
	return clients, nil
}

func (r *recording) uniqueValue() string {
	return strconv.Itoa(r.clients.IdentityProvider().NewRequestID())
}

// repeat runs a step of the traffic after each pause, with the timeout of a request.
func (r *recording) repeat(ctx context.Context, pause time.Duration, step func(context.Context)) {
	r.traffic.Go(func() {
		for {
			select {
			case <-r.finish:
				return
			case <-ctx.Done():
				return
			case <-time.After(pause):
				stepCtx, cancel := context.WithTimeout(ctx, requestTimeout)
				step(stepCtx)
				cancel()
			}
		}
	})
}

// retry returns the last error if no attempt succeeds within hangTimeout.
func retry(ctx context.Context, attempt func(context.Context) error) error {
	for deadline := time.Now().Add(hangTimeout); ; time.Sleep(retryPause) {
		attemptCtx, cancel := context.WithTimeout(ctx, hangTimeout/10)
		err := attempt(attemptCtx)
		cancel()
		if err == nil || time.Now().After(deadline) {
			return err
		}
	}
}
