// Command load drives any server of etcd's API with etcd's Go client in its default configuration, for
// the scripts in bench/. It is in this module to share the compiled client with the checker.
//
// Each client sends its next call when the previous one has completed. A measurement prints one JSON object.
// An error or a wrong response fails the run.
package main

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"flag"
	"fmt"
	"log"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

const (
	// The unit of the times in /proc.
	tick = 10 * time.Millisecond
	// The client waits for an unreachable server forever, and so does a writer for a lost event.
	hangTimeout = 2 * time.Minute
	// A value starts with the number of its writer or of its write.
	valueBytesMin = 8
)

var (
	workload    = flag.String("workload", "put", "put, get, update, lock, contend, renew, watch, fill, verify, steady or fleet")
	clients     = flag.Int("clients", 1, "clients, each with one call at a time")
	connections = flag.Int("connections", 1, "instances of etcd's client that they share; each dials every node")
	keys        = flag.Int("keys", 1000, "number of keys; they are written before the measurement")
	binaryKeys  = flag.Bool("binary-keys", false, "the keys are not UTF-8")
	valueSize   = flag.Int("value-size", 64, "bytes per value")
	watches     = flag.Int("watches", 0, "watches of each key, for the workload watch")
	streams     = flag.Int("streams", 10, "further instances of etcd's client, each with one stream of watches")
	warmupMs    = flag.Int("warmup-ms", 0, "milliseconds of load before the measurement")
	duration    = flag.Int("duration", 5, "seconds to measure")
	rate        = flag.Int("rate", 200, "writes per second of all clients, for the workload steady")
	changedKey  = flag.String("changed-key", "", "the key whose values the workload fleet reports")
	caCert      = flag.String("ca-cert", "", "use TLS, and trust the certificates in this file")
	user        = flag.String("user", "", "the user to log in as")
	password    = flag.String("password", "", "the password of that user")

	nodes, processes list
)

// list is the values of a flag that may be given again.
type list []string

func (l *list) String() string { return strings.Join(*l, ",") }

func (l *list) Set(value string) error {
	*l = append(*l, value)
	return nil
}

func main() {
	flag.Var(&nodes, "node", "an endpoint; may be given again")
	flag.Var(&processes, "process", "a process whose CPU time is measured; may be given again")
	flag.Parse()
	log.SetFlags(0)
	if min(*clients, *connections, *keys, *streams, *duration, *rate) < 1 || *valueSize < valueBytesMin {
		log.Fatalf("each number must be at least 1, and values have at least %d bytes", valueBytesMin)
	}
	switch *workload {
	case "fill":
		fill(connectTo(nodes))
	case "verify":
		verify()
	case "steady":
		writeSteadily()
	case "fleet":
		runFleet()
	default:
		measure()
	}
}

func measure() {
	warmup, measured := time.Duration(*warmupMs)*time.Millisecond, time.Duration(*duration)*time.Second
	time.AfterFunc(warmup+measured+hangTimeout, func() { log.Fatal("a call has not completed") })

	load := prepare()
	warmupCalls := len(drive(load.calls, warmup))
	self := list{"self"}
	start, servers, generator := time.Now(), cpuTime(processes), cpuTime(self)
	latencies := drive(load.calls, measured)
	elapsed, servers, generator := time.Since(start), cpuTime(processes)-servers, cpuTime(self)-generator
	load.finish(warmupCalls + len(latencies))

	calls := float64(len(latencies))
	report(map[string]any{
		"calls_per_second":      calls / elapsed.Seconds(),
		"calls_with_warmup":     warmupCalls + len(latencies),
		"latency_ms":            percentiles(latencies),
		"server_us_per_call":    float64(servers.Microseconds()) / calls,
		"generator_us_per_call": float64(generator.Microseconds()) / calls,
	})
}

func report(figures map[string]any) {
	check(json.NewEncoder(os.Stdout).Encode(figures))
}

// percentiles are in milliseconds.
func percentiles(latencies []time.Duration) map[string]float64 {
	slices.Sort(latencies)
	at := func(percent int) float64 { return latencies[(len(latencies)*percent-1)/100].Seconds() * 1e3 }
	return map[string]float64{"p99": at(99), "max": at(100)}
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

// inParallel runs work for each number below count, and waits for all of them.
func inParallel(count int, work func(number int)) {
	var running sync.WaitGroup
	for number := range count {
		running.Go(func() { work(number) })
	}
	running.Wait()
}

func connectTo(endpoints []string) *clientv3.Client {
	config := clientv3.Config{Endpoints: endpoints, Username: *user, Password: *password, Logger: zap.NewNop()}
	if *caCert != "" {
		certificates, err := os.ReadFile(*caCert)
		check(err)
		config.TLS = &tls.Config{RootCAs: x509.NewCertPool()}
		if !config.TLS.RootCAs.AppendCertsFromPEM(certificates) {
			log.Fatalf("%s has no certificate", *caCert)
		}
	}
	client, err := clientv3.New(config)
	check(err)
	return client
}

func connect(count int) []*clientv3.Client {
	all := make([]*clientv3.Client, count)
	for number := range all {
		all[number] = connectTo(nodes)
	}
	return all
}

// drive repeats the call of each client for this long, and returns the latencies of all calls.
func drive(calls []call, length time.Duration) []time.Duration {
	end := time.Now().Add(length)
	latencies := make([][]time.Duration, len(calls))
	inParallel(len(calls), func(client int) {
		for sent := time.Now(); sent.Before(end); {
			calls[client]()
			now := time.Now()
			latencies[client] = append(latencies[client], now.Sub(sent))
			sent = now
		}
	})
	return slices.Concat(latencies...)
}

// cpuTime is the user and system time of these processes.
func cpuTime(processes list) (total time.Duration) {
	for _, process := range processes {
		stat, err := os.ReadFile(fmt.Sprintf("/proc/%s/stat", process))
		check(err)
		afterName := string(stat[strings.LastIndexByte(string(stat), ')')+1:])
		for _, field := range strings.Fields(afterName)[11:13] {
			ticks, err := strconv.Atoi(field)
			check(err)
			total += time.Duration(ticks) * tick
		}
	}
	return total
}
