// The clients of bench/fleet, which describes the lines of standard input and output.

package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"maps"
	"os"
	"sync"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// mirror is one client's copy of the prefix.
type mirror struct {
	mutex  sync.Mutex
	values map[string]string
}

// runFleet returns when its standard input ends.
func runFleet() {
	arrivals := make(chan string, *clients)
	go reportArrivals(arrivals)

	mirrors := make([]mirror, *clients)
	for number := range mirrors {
		// With several endpoints, a client would connect to each.
		go func() { mirrors[number].follow(connectTo([]string{nodes[number%len(nodes)]}), arrivals) }()
	}

	for input := json.NewDecoder(os.Stdin); ; {
		var expected map[string]string
		err := input.Decode(&expected)
		if errors.Is(err, io.EOF) {
			return
		}
		check(err)

		for number := range mirrors {
			if !mirrors[number].equals(expected) {
				log.Fatalf("client %d has other keys or values", number)
			}
		}
		fmt.Println("verified")
	}
}

// reportArrivals prints a value of the changed key when the last client has received it.
func reportArrivals(arrivals <-chan string) {
	counts := map[string]int{}
	for value := range arrivals {
		counts[value]++
		if counts[value] == *clients {
			fmt.Println(value)
		}
	}
}

// follow lists the prefix and watches it. etcd's client resumes the watch after a lost connection.
func (m *mirror) follow(client *clientv3.Client, arrivals chan<- string) {
	listing, err := client.Get(ctx, prefix, clientv3.WithPrefix())
	check(err)
	m.mutex.Lock()
	m.values = make(map[string]string, len(listing.Kvs))
	for _, kv := range listing.Kvs {
		m.values[string(kv.Key)] = string(kv.Value)
	}
	m.mutex.Unlock()

	// The first response confirms the watch, so a client has not started before it.
	from := clientv3.WithRev(listing.Header.Revision + 1)
	reported := ""
	for response := range client.Watch(ctx, prefix, clientv3.WithPrefix(), from, clientv3.WithCreatedNotify()) {
		check(response.Err())
		if value := m.apply(response.Events); value != reported {
			reported = value
			arrivals <- value
		}
	}
	log.Fatal("a watch has ended")
}

// apply returns the value of the changed key after these events.
func (m *mirror) apply(events []*clientv3.Event) string {
	m.mutex.Lock()
	defer m.mutex.Unlock()
	for _, event := range events {
		if event.Type == clientv3.EventTypeDelete {
			delete(m.values, string(event.Kv.Key))
		} else {
			m.values[string(event.Kv.Key)] = string(event.Kv.Value)
		}
	}
	return m.values[*changedKey]
}

func (m *mirror) equals(expected map[string]string) bool {
	m.mutex.Lock()
	defer m.mutex.Unlock()
	return maps.Equal(m.values, expected)
}
