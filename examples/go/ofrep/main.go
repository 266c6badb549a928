// Evaluates a flag for each line "FLAG USER" of the input.
package main

import (
	"bufio"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"log"
	"net/http"
	"os"
	"strings"
	"time"

	"github.com/open-feature/go-sdk-contrib/providers/ofrep"
	"github.com/open-feature/go-sdk/openfeature"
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

func newProvider() (*ofrep.Provider, error) {
	pem, err := os.ReadFile(os.Getenv("CA_FILE"))
	if err != nil {
		return nil, err
	}
	roots := x509.NewCertPool()
	if !roots.AppendCertsFromPEM(pem) {
		return nil, errors.New("CA_FILE has no certificate")
	}
	transport := http.DefaultTransport.(*http.Transport).Clone()
	transport.TLSClientConfig = &tls.Config{RootCAs: roots}
	return ofrep.NewProvider(
		os.Getenv("OFREP_URL"),
		ofrep.WithApiKeyAuth(os.Getenv("API_TOKEN")),
		ofrep.WithHeader("Flagd-Selector", "flagSetId=shop"),
		// The provider's own client has this timeout too, but does not know the CA.
		ofrep.WithClient(&http.Client{Transport: transport, Timeout: 10 * time.Second}),
	), nil
}
