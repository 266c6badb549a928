package main

import (
	"bufio"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"

	"go.etcd.io/etcd/tests/v3/robustness/client"
)

const (
	paddingKey   = probeKey + "/padding"
	paddingBytes = 64 << 10
)

// obey runs one command for each line of the input, and responds with "done". A command that fails ends the round.
//
//	serve              every node serves a write, and gets a watch and a lock waiter
//	progress STATE...  clients make progress; each node is "healthy", "faulty" or "frozen"
//	pad NODE           the node with this index serves a large write
//	abort              fails
func (r *recording) obey(ctx context.Context, nodes []*client.RecordingClient) error {
	var waiting standbys
	defer func() { waiting.close() }()
	input := bufio.NewScanner(os.Stdin)
	for input.Scan() {
		var err error
		switch command, arguments, _ := strings.Cut(input.Text(), " "); command {
		case "serve":
			waiting.close()
			waiting, err = r.startStandbys(ctx, nodes)
		case "progress":
			err = r.awaitProgress(ctx, nodes, waiting, strings.Fields(arguments))
		case "pad":
			err = pad(ctx, nodes, arguments)
		case "abort":
			err = errors.New("the round was aborted")
		default:
			err = fmt.Errorf("unknown command %q", command)
		}
		if err != nil {
			return err
		}
		fmt.Println("done")
	}
	return input.Err()
}

func pad(ctx context.Context, nodes []*client.RecordingClient, index string) error {
	at, err := strconv.Atoi(index)
	if err != nil {
		return err
	}
	_, err = put(ctx, nodes[at], paddingKey, func() string {
		// Random text is unique, and does not compress well.
		var value strings.Builder
		for value.Len() < paddingBytes {
			value.WriteString(rand.Text())
		}
		return value.String()
	})
	return err
}
