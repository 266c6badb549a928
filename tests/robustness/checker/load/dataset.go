// A data set that can be checked, and the writers that run beside the operations of bench/scale.

package main

import (
	"bytes"
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"log"
	"math/rand/v2"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	pageKeys = 1000
	// A write that a failed leader has swallowed is sent again after this long.
	attemptTimeout = time.Second
	retryPause     = 10 * time.Millisecond
)

// valueOf does not compress, and depends only on the key.
func valueOf(key int) []byte {
	var seed [32]byte
	binary.BigEndian.PutUint64(seed[:], uint64(key))
	value := make([]byte, *valueSize)
	rand.NewChaCha8(seed).Read(value)
	return value
}

// inBatches divides the keys among the clients. The numbers of a batch's keys are from first to before end.
func inBatches(size int, work func(ctx context.Context, first, end int)) {
	inParallel(*clients, func(client int) {
		for first := client * size; first < *keys; first += *clients * size {
			limited, cancel := context.WithTimeout(ctx, hangTimeout)
			work(limited, first, min(first+size, *keys))
			cancel()
		}
	})
}

// fill writes every key once, and returns the highest revision.
func fill(client *clientv3.Client) (revision int64) {
	var mutex sync.Mutex
	inBatches(min(txnKeysMax, max(txnBytesMax / *valueSize, 1)), func(ctx context.Context, first, end int) {
		var puts []clientv3.Op
		for key := first; key < end; key++ {
			puts = append(puts, clientv3.OpPut(keyName(key), string(valueOf(key))))
		}
		response, err := client.Txn(ctx).Then(puts...).Commit()
		check(err)
		mutex.Lock()
		defer mutex.Unlock()
		revision = max(revision, response.Header.Revision)
	})
	return revision
}

// verify compares the nodes with what fill wrote. Each counts all keys, and returns a share of the values.
func verify() {
	var each []*clientv3.Client
	for _, node := range nodes {
		client := connectTo([]string{node})
		limited, cancel := context.WithTimeout(ctx, hangTimeout)
		response, err := client.Get(limited, prefix, clientv3.WithPrefix(), clientv3.WithCountOnly())
		cancel()
		check(err)
		if response.Count != int64(*keys) {
			log.Fatalf("%s has %d keys, not %d", node, response.Count, *keys)
		}
		each = append(each, client)
	}
	inBatches(pageKeys, func(ctx context.Context, first, end int) {
		node := first / pageKeys % len(nodes)
		// A serializable read comes from the node's own state.
		page, err := each[node].Get(ctx, keyName(first), clientv3.WithRange(keyName(end)), clientv3.WithSerializable())
		check(err)
		for at := range end - first {
			if at >= len(page.Kvs) || !bytes.Equal(page.Kvs[at].Value, valueOf(first+at)) {
				log.Fatalf("%s lacks the value of %s", nodes[node], keyName(first+at))
			}
		}
	})
}

// writeSteadily prints a line when it starts to measure, and reports when its standard input ends.
func writeSteadily() {
	client := connectTo(nodes)
	writers := make([]steadyWriter, *clients)
	inParallel(*clients, func(number int) {
		writers[number] = steadyWriter{client: client, key: fmt.Sprint("/writer/", number), inDoubt: map[uint64]bool{}}
		writers[number].write()
	})
	fmt.Println("writing")
	var hasEnded atomic.Bool
	go func() {
		_, err := io.Copy(io.Discard, os.Stdin)
		check(err)
		hasEnded.Store(true)
	}()
	period := time.Second * time.Duration(*clients) / time.Duration(*rate)
	byWriter := make([][]time.Duration, *clients)
	inParallel(*clients, func(number int) {
		for isLast := false; !isLast; {
			sent := time.Now()
			writers[number].write()
			byWriter[number] = append(byWriter[number], time.Since(sent))
			// Equal pauses would keep the writers in step. Missed turns are dropped, to avoid a burst after a stall.
			time.Sleep(time.Until(sent.Add(period/2 + rand.N(period))))
			isLast = hasEnded.Load()
		}
	})
	report(map[string]any{"latency_ms": percentiles(slices.Concat(byWriter...))})
}

// steadyWriter numbers its writes to one key, so the previous value of each shows whether a write was lost.
type steadyWriter struct {
	client *clientv3.Client
	key    string
	writes uint64
	// Writes with a failed attempt, which may take effect at any later time.
	inDoubt map[uint64]bool
}

// write retries until it succeeds, as an application does while a node is down.
func (w *steadyWriter) write() {
	value := valueOf(int(w.writes))
	binary.BigEndian.PutUint64(value, w.writes)
	for begun := time.Now(); ; time.Sleep(retryPause) {
		attempt, cancel := context.WithTimeout(ctx, attemptTimeout)
		response, err := w.client.Put(attempt, w.key, string(value), clientv3.WithPrevKV())
		cancel()
		if err == nil {
			if w.writes > 0 && !w.mayPrecede(response.PrevKv.GetValue()) {
				log.Fatalf("%s lacks its last acknowledged write", w.key)
			}
			w.writes++
			return
		}
		if time.Since(begun) > hangTimeout {
			log.Fatal(err)
		}
		w.inDoubt[w.writes] = true
	}
}

func (w *steadyWriter) mayPrecede(value []byte) bool {
	if len(value) != *valueSize {
		return false
	}
	write := binary.BigEndian.Uint64(value)
	return write == w.writes-1 || w.inDoubt[write]
}
