// Raises a counter under a lock, and watches it. Its argument is the key of the counter.
package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"log"
	"os"
	"strconv"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

func main() {
	if len(os.Args) != 2 {
		log.Fatal("expected one argument: the key of the counter")
	}
	key := os.Args[1]
	client, err := connect()
	if err != nil {
		log.Fatal(err)
	}
	go watch(client, key)
	for {
		// A write that fails may have happened, so each attempt reads the counter again.
		log.Print("starting again: ", count(client, key))
		time.Sleep(time.Second)
	}
}

func connect() (*clientv3.Client, error) {
	pem, err := os.ReadFile(os.Getenv("CA_FILE"))
	if err != nil {
		return nil, err
	}
	roots := x509.NewCertPool()
	if !roots.AppendCertsFromPEM(pem) {
		return nil, errors.New("CA_FILE has no certificate")
	}
	return clientv3.New(clientv3.Config{
		Endpoints: strings.Split(os.Getenv("ETCD_ENDPOINTS"), ","),
		Username:  os.Getenv("ETCD_USER"),
		Password:  os.Getenv("API_TOKEN"),
		TLS:       &tls.Config{RootCAs: roots},
		// By default the client sends no pings, and waits for a frozen node for ever.
		DialKeepAliveTime: 10 * time.Second,
	})
}

// The client resumes a watch on another node by itself, but gives up if its login there fails.
func watch(client *clientv3.Client, key string) {
	var next int64 // 0 stands for the present.
	for {
		for response := range client.Watch(context.Background(), key, clientv3.WithRev(next)) {
			if response.CompactRevision != 0 {
				log.Fatal("changes are missing: ", response.Err())
			} else if response.Err() != nil {
				log.Print("watching again: ", response.Err())
			}
			for _, event := range response.Events {
				fmt.Printf("saw %s in version %d\n", event.Kv.Value, event.Kv.Version)
				next = event.Kv.ModRevision + 1
			}
		}
		time.Sleep(time.Second)
	}
}

// Counts until a call fails. If the program dies, its lock ends with the session's lease.
func count(client *clientv3.Client, key string) error {
	session, err := concurrency.NewSession(client)
	if err != nil {
		return err
	}
	defer session.Close()
	lock := concurrency.NewMutex(session, key+"-lock")
	for {
		if err := increment(session.Ctx(), client, lock, key); err != nil {
			return err
		}
		time.Sleep(200 * time.Millisecond)
	}
}

func increment(ctx context.Context, client *clientv3.Client, lock *concurrency.Mutex, key string) error {
	if err := lock.Lock(ctx); err != nil {
		return err
	}
	found, err := client.Get(ctx, key)
	if err != nil {
		return err
	}
	value := 0
	if len(found.Kvs) > 0 {
		if value, err = strconv.Atoi(string(found.Kvs[0].Value)); err != nil {
			return err
		}
	}
	// The lock can expire at any time, so the write checks it.
	done, err := client.Txn(ctx).If(lock.IsOwner()).Then(clientv3.OpPut(key, strconv.Itoa(value+1))).Commit()
	if err != nil {
		return err
	}
	if !done.Succeeded {
		return errors.New("the lock is lost")
	}
	fmt.Println("wrote", value+1)
	return lock.Unlock(ctx)
}
