// Command probe is the probe for etcd's API, with etcd's Go client. ../../probes.py describes its arguments and
// its output.
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"strings"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.uber.org/zap"
)

const (
	key      = "etcd/key"
	lockName = "etcd/lock"
	pause    = 100 * time.Millisecond
	// gRPC sends no pings more often than this.
	keepAliveTime = 10 * time.Second
	// A call that takes longer has hung. Vaylix gives up after five seconds, which is not a quick refusal.
	callTimeout = 4 * time.Second
)

type probe struct {
	endpoints []string
	holdFile  string
	// Without WithRequireLeader, etcd's API lets a node that has no leader keep its watches.
	ctx        context.Context
	lastHolder atomic.Pointer[clientv3.Client]
}

func main() {
	if len(os.Args) < 3 {
		log.Fatal("usage: probe HOLD_FILE ADDRESS...")
	}
	ctx := clientv3.WithRequireLeader(context.Background())
	p := probe{endpoints: os.Args[2:], holdFile: os.Args[1], ctx: ctx}
	// Each loop has its own client. In a shared one, the calls of one loop could always skip the same node.
	go p.call("write", func(ctx context.Context, client *clientv3.Client) error {
		_, err := client.Put(ctx, key, time.Now().String())
		return err
	})
	go p.call("read", func(ctx context.Context, client *clientv3.Client) error {
		_, err := client.Get(ctx, key)
		return err
	})
	go p.contend()
	go p.contend()
	p.follow()
}

func report(operation string, err error) {
	result := "ok"
	if errors.Is(err, context.DeadlineExceeded) {
		result = "timeout"
	} else if err != nil {
		result = "refused " + strings.ReplaceAll(err.Error(), "\n", " ")
	}
	fmt.Printf("%.3f %s %s\n", float64(time.Now().UnixMilli())/1000, operation, result)
}

// connect returns a client with a watch on the first node. Its later watches share the stream of that one.
func (p *probe) connect() (*clientv3.Client, clientv3.WatchChan) {
	client, err := clientv3.New(clientv3.Config{Endpoints: p.endpoints[:1], DialKeepAliveTime: keepAliveTime,
		DialKeepAliveTimeout: time.Second, Logger: zap.NewNop()})
	if err != nil {
		log.Fatal(err)
	}
	for ; ; time.Sleep(pause) {
		watch := client.Watch(p.ctx, key, clientv3.WithCreatedNotify())
		if response := <-watch; response.Created {
			client.SetEndpoints(p.endpoints...)
			return client, watch
		}
	}
}

func (p *probe) call(operation string, step func(context.Context, *clientv3.Client) error) {
	client, _ := p.connect()
	for ; ; time.Sleep(pause) {
		ctx, cancel := context.WithTimeout(p.ctx, callTimeout)
		err := step(ctx, client)
		if err != nil && ctx.Err() != nil {
			err = ctx.Err()
		}
		cancel()
		report(operation, err)
	}
}

// follow resumes a watch that has ended, as an application must.
func (p *probe) follow() {
	client, watch := p.connect()
	for next := int64(0); ; watch = client.Watch(p.ctx, key, clientv3.WithRev(next)) {
		for response := range watch {
			if err := response.Err(); err != nil {
				report("watch", err)
			}
			for _, event := range response.Events {
				report("watch", nil)
				next = event.Kv.ModRevision + 1
			}
		}
		time.Sleep(pause)
	}
}

// contend takes turns with the other contender. After an error it tries again with the same place in the queue.
func (p *probe) contend() {
	client, _ := p.connect()
	for ; ; time.Sleep(pause) {
		// With WithRequireLeader, the session would end as soon as its node has no leader.
		session, err := concurrency.NewSession(client)
		if err != nil {
			report("lock", err)
			continue
		}
		mutex := concurrency.NewMutex(session, lockName)
		for session.Ctx().Err() == nil {
			if err := p.takeTurn(session, mutex); err != nil {
				report("lock", err)
				time.Sleep(pause)
			}
		}
		report("lock", errors.Join(errors.New("the session has ended"), session.Close()))
	}
}

func (p *probe) takeTurn(session *concurrency.Session, mutex *concurrency.Mutex) error {
	if err := mutex.Lock(clientv3.WithRequireLeader(session.Ctx())); err != nil {
		return err
	}
	if p.lastHolder.Swap(session.Client()) != session.Client() {
		report("lock", nil)
	}
	// The other contender joins the queue meanwhile.
	time.Sleep(2 * pause)
	for p.mustHold() {
		time.Sleep(pause)
	}
	ctx, cancel := context.WithTimeout(p.ctx, callTimeout)
	defer cancel()
	return mutex.Unlock(ctx)
}

func (p *probe) mustHold() bool {
	_, err := os.Stat(p.holdFile)
	return err == nil
}
