package main

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/binary"
	"fmt"
	"log"
	"sync"
	"sync/atomic"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

const (
	prefix = "/registry/bench/"
	// These keep a transaction below etcd's default limits.
	txnKeysMax  = 100
	txnBytesMax = 1 << 20
	// These bound the memory of the different values that a client writes.
	clientValuesMax = 32
	clientBytesMax  = 2 << 20
	leaseSeconds    = 600
)

var ctx = context.Background()

// call is one request of one client. It ends the program unless the response is right.
type call func()

type load struct {
	// One for each client.
	calls []call
	// finish checks or cleans up, given the number of completed calls.
	finish func(calls int)
}

// prepare writes every key once, and returns the chosen workload.
func prepare() load {
	shared := connect(*connections)
	revision := fill(shared[0])
	result := load{calls: make([]call, *clients), finish: func(int) {}}
	var newCall func(client *clientv3.Client, number int) call
	switch *workload {
	case "put":
		newCall = func(client *clientv3.Client, number int) call {
			put := writer(client, number)
			return func() { put() }
		}
	case "get":
		values := make([][]byte, *keys)
		for key := range values {
			values[key] = valueOf(key)
		}
		newCall = func(client *clientv3.Client, number int) call { return reader(client, number, values) }
	case "update":
		newCall = updater
	case "lock":
		var revocations sync.WaitGroup
		newCall = func(client *clientv3.Client, number int) call { return locker(client, number, &revocations) }
		result.finish = func(int) { revocations.Wait() }
	case "contend":
		lock := newSharedLock(shared[0])
		newCall, result.finish = lock.contender, lock.checkReleased
	case "renew":
		newCall = renewer
	case "watch":
		all := startWatches(revision + 1)
		newCall, result.finish = all.writer, all.checkCount
	default:
		log.Fatalf("there is no workload %s", *workload)
	}
	inParallel(*clients, func(number int) {
		result.calls[number] = newCall(shared[number%len(shared)], number)
	})
	return result
}

func keyName(number int) string {
	if *binaryKeys {
		return string(binary.BigEndian.AppendUint32([]byte(prefix+"\xff"), uint32(number)))
	}
	return fmt.Sprintf("%s%08d", prefix, number)
}

// keysOf yields the numbers of a client's keys in turn. Clients share keys only if there are more clients.
func keysOf(client int) func() int {
	next := client % *keys
	return func() int {
		key := next
		if next += *clients; next >= *keys {
			next = client % *keys
		}
		return key
	}
}

// newValue names its writer, and does not compress: equal bytes would favour a server that compresses.
func newValue(writer int) string {
	value := make([]byte, *valueSize)
	rand.Read(value)
	binary.BigEndian.PutUint32(value, uint32(writer))
	return string(value)
}

// writer returns a function that sends one Put and returns its revision.
func writer(client *clientv3.Client, number int) func() int64 {
	values := make([]string, min(clientValuesMax, max(clientBytesMax / *valueSize, 1)))
	for at := range values {
		values[at] = newValue(number)
	}
	nextKey, writes, last := keysOf(number), 0, int64(0)
	return func() int64 {
		response, err := client.Put(ctx, keyName(nextKey()), values[writes%len(values)])
		check(err)
		if response.Header.Revision <= last {
			log.Fatalf("a Put has revision %d after %d", response.Header.Revision, last)
		}
		writes, last = writes+1, response.Header.Revision
		return last
	}
}

func reader(client *clientv3.Client, number int, values [][]byte) call {
	nextKey := keysOf(number)
	return func() {
		key := nextKey()
		response, err := client.Get(ctx, keyName(key))
		check(err)
		if len(response.Kvs) != 1 || !bytes.Equal(response.Kvs[0].Value, values[key]) {
			log.Fatalf("a Range of %q lacks the value that was written", keyName(key))
		}
	}
}

// updater reads a key, and writes it on the condition that it is unchanged. Clients must not share keys.
func updater(client *clientv3.Client, number int) call {
	nextKey := keysOf(number)
	value := newValue(number)
	return func() {
		key := keyName(nextKey())
		read, err := client.Get(ctx, key)
		check(err)
		if len(read.Kvs) != 1 {
			log.Fatalf("%q is missing", key)
		}

		isUnchanged := clientv3.Compare(clientv3.ModRevision(key), "=", read.Kvs[0].ModRevision)
		written, err := client.Txn(ctx).If(isUnchanged).Then(clientv3.OpPut(key, value)).Commit()
		check(err)
		if !written.Succeeded {
			log.Fatalf("the read of %q was stale", key)
		}
	}
}

// locker takes and releases a lock. As in Vaylix's client, each lock has a lease, which ends in the background.
func locker(client *clientv3.Client, number int, revocations *sync.WaitGroup) call {
	// etcd scans the deleted keys under a lock's name until they are compacted, so each run has new names.
	name := keyName(number) + "/" + rand.Text()
	return func() {
		session, err := concurrency.NewSession(client)
		check(err)
		mutex := concurrency.NewMutex(session, name)
		check(mutex.Lock(ctx))
		check(mutex.Unlock(ctx))
		revocations.Go(func() { check(session.Close()) })
	}
}

// sharedLock is one lock that all clients compete for. A call waits for it and releases it.
type sharedLock struct {
	name   string
	isHeld atomic.Bool
	// The revision at which the last holder joined the queue.
	lastJoined atomic.Int64
	observer   *clientv3.Client
}

func newSharedLock(observer *clientv3.Client) *sharedLock {
	// Each run has a new name, for the same reason as in locker.
	return &sharedLock{name: keyName(0) + "/" + rand.Text(), observer: observer}
}

func (l *sharedLock) contender(client *clientv3.Client, _ int) call {
	session, err := concurrency.NewSession(client)
	check(err)
	mutex := concurrency.NewMutex(session, l.name)
	return func() {
		check(mutex.Lock(ctx))
		if l.isHeld.Swap(true) {
			log.Fatal("two clients hold the lock")
		}
		isOwner := mutex.IsOwner()
		joined := isOwner.GetCompare().GetCreateRevision()
		if earlier := l.lastJoined.Swap(joined); earlier >= joined {
			log.Fatalf("the contender of revision %d got the lock after that of revision %d", joined, earlier)
		}
		l.isHeld.Store(false)
		check(mutex.Unlock(ctx))
	}
}

func (l *sharedLock) checkReleased(int) {
	response, err := l.observer.Get(ctx, l.name, clientv3.WithPrefix())
	check(err)
	if response.Count != 0 {
		log.Fatalf("%d contenders are left", response.Count)
	}
}

func renewer(client *clientv3.Client, _ int) call {
	lease, err := client.Grant(ctx, leaseSeconds)
	check(err)
	return func() {
		response, err := client.KeepAliveOnce(ctx, lease.ID)
		check(err)
		if response.ID != lease.ID || response.TTL != leaseSeconds {
			log.Fatalf("the renewal of lease %x has lease %x and TTL %d", lease.ID, response.ID, response.TTL)
		}
	}
}

// watchers are all watches. A call is a Put and the wait until each watch of its key has the event.
type watchers struct {
	// By the number of the writer.
	deliveries []delivery
}

type delivery struct {
	// The events of all writes of this writer, summed over the watches.
	events atomic.Int64
	// The last watch to receive a write sends its revision.
	completed chan int64
}

// startWatches returns when the server has confirmed every watch.
func startWatches(revision int64) *watchers {
	if *watches < 1 {
		log.Fatal("the workload watch needs --watches")
	}
	all := &watchers{deliveries: make([]delivery, *clients)}
	for at := range all.deliveries {
		all.deliveries[at].completed = make(chan int64, 1)
	}
	watching := connect(*streams)
	inParallel(*streams, func(stream int) {
		for number := stream; number < *keys**watches; number += *streams {
			key := keyName(number / *watches)
			watch := watching[stream].Watch(ctx, key, clientv3.WithRev(revision), clientv3.WithCreatedNotify())
			if first := <-watch; !first.Created || first.Err() != nil {
				log.Fatalf("a watch was refused: %v", first.Err())
			}
			go all.follow(key, watch)
		}
	})
	return all
}

func (w *watchers) follow(key string, watch clientv3.WatchChan) {
	version := int64(0)
	for response := range watch {
		check(response.Err())
		for _, event := range response.Events {
			kv := event.Kv
			if string(kv.Key) != key || len(kv.Value) != *valueSize || version != 0 && kv.Version != version+1 {
				log.Fatalf("the watch of %q received %v after version %d", key, kv, version)
			}
			version = kv.Version
			delivery := &w.deliveries[binary.BigEndian.Uint32(kv.Value)]
			if delivery.events.Add(1)%int64(*watches) == 0 {
				delivery.completed <- kv.ModRevision
			}
		}
	}
	log.Fatalf("the watch of %q has ended", key)
}

func (w *watchers) writer(client *clientv3.Client, number int) call {
	put := writer(client, number)
	return func() {
		written := put()
		if received := <-w.deliveries[number].completed; received != written {
			log.Fatalf("the event of revision %d has revision %d", written, received)
		}
	}
}

func (w *watchers) checkCount(calls int) {
	events := 0
	for at := range w.deliveries {
		events += int(w.deliveries[at].events.Load())
	}
	if events != calls**watches {
		log.Fatalf("%d writes caused %d events, not %d", calls, events, calls**watches)
	}
}
