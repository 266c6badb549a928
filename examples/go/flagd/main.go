// Evaluates a flag for each line "FLAG USER" of the input. The provider reads the variables FLAGD_*.
package main

import (
	"bufio"
	"context"
	"fmt"
	"log"
	"os"
	"strings"

	flagd "github.com/open-feature/go-sdk-contrib/providers/flagd/pkg"
	"github.com/open-feature/go-sdk/openfeature"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
)

func main() {
	provider, err := newProvider()
	if err != nil {
		log.Fatal(err)
	}
	if err := openfeature.SetProviderAndWait(provider); err != nil {
		log.Fatal(err)
	}
	defer openfeature.Shutdown()

	client := openfeature.NewDefaultClient()
	lines := bufio.NewScanner(os.Stdin)
	for lines.Scan() {
		flag, user, _ := strings.Cut(lines.Text(), " ")
		who := openfeature.NewEvaluationContext(user, nil)
		// After an error, the value is the default: false.
		found, err := client.BooleanValueDetails(context.Background(), flag, false, who)
		if err != nil {
			log.Print(err)
		}
		fmt.Printf("%s for %s: %t (%s)\n", flag, user, found.Value, found.Reason)
	}
	if err := lines.Err(); err != nil {
		log.Fatal(err)
	}
}

func newProvider() (*flagd.Provider, error) {
	token := os.Getenv("API_TOKEN")
	if os.Getenv("FLAGD_RESOLVER") != "in-process" {
		return flagd.NewProvider(flagd.WithSelector("flagSetId=shop,token=" + token))
	}
	// In-process, each result has a copy of the selector, so the token goes into a header.
	// These options replace all of the provider's own, also those for TLS.
	tls, err := credentials.NewClientTLSFromFile(os.Getenv("FLAGD_SERVER_CERT_PATH"), "")
	if err != nil {
		return nil, err
	}
	options := []grpc.DialOption{grpc.WithTransportCredentials(tls), grpc.WithPerRPCCredentials(apiKey(token))}
	return flagd.NewProvider(flagd.WithSelector("flagSetId=shop"), flagd.WithGrpcDialOptionsOverride(options))
}

type apiKey string

func (key apiKey) GetRequestMetadata(context.Context, ...string) (map[string]string, error) {
	return map[string]string{"x-api-key": string(key)}, nil
}

func (apiKey) RequireTransportSecurity() bool { return true }
