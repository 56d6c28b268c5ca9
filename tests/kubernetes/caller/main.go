// Encrypts all the time at one host, and prints a line for each call. Unlike our libraries, it never repeats a call.
//
//	caller HOST FOLDER_WITH_CERTIFICATE
package main

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"os"
	"time"
)

const (
	keyName = "tenants/default/keys/invoices"
	// A call that hangs must fail, but a call that emulation has slowed down must not.
	timeout = 20 * time.Second
	// Emulated nodes manage only a few calls per second.
	pause = 1500 * time.Millisecond
	// A connection without TLS costs little, so it can find a shorter gap in the Service than a call can.
	connectPause = 150 * time.Millisecond
	// The Service picks a node for each connection. With this many, most nodes hold a kept connection when they stop.
	keptConnections = 3
)

type protocol struct {
	name, url, contentType string
	body                   []byte
}

type caller struct {
	spoken protocol
	kind   string
	client *http.Client
}

func main() {
	host, folder := os.Args[1], os.Args[2]
	grpc := protocol{"grpc", "https://" + host + ":7001/claviger.v1.Crypto/Encrypt", "application/grpc", encodeEncryptRequest()}
	transit := protocol{"transit", "https://" + host + ":8200/v1/default/encrypt/invoices", "application/json", []byte(`{"plaintext": "eA=="}`)}

	var callers []caller
	for _, spoken := range []protocol{grpc, transit} {
		callers = append(callers, newCaller(spoken, "new", folder))
		for i := 0; i < keptConnections; i++ {
			callers = append(callers, newCaller(spoken, "kept", folder))
		}
	}

	go connectForever(host + ":7001")
	for {
		for _, next := range callers {
			next.call()
			time.Sleep(pause)
		}
	}
}

// A gRPC frame with the fields `name` and `plaintext`.
func encodeEncryptRequest() []byte {
	message := append([]byte{1<<3 | 2, byte(len(keyName))}, keyName...)
	message = append(message, 2<<3|2, 1, 'x')
	return append([]byte{0, 0, 0, 0, byte(len(message))}, message...)
}

func newCaller(spoken protocol, connection, folder string) caller {
	transport := &http.Transport{TLSClientConfig: loadTLS(folder), ForceAttemptHTTP2: spoken.name == "grpc", DisableKeepAlives: connection == "new"}
	return caller{spoken, spoken.name + " on a " + connection + " connection", &http.Client{Transport: transport, Timeout: timeout}}
}

func (c caller) call() {
	began := time.Now()
	report(began, c.kind, encrypt(c.client, c.spoken))
}

func connectForever(address string) {
	resolved, err := net.ResolveTCPAddr("tcp4", address)
	if err != nil {
		log.Fatal(err)
	}

	for {
		began := time.Now()
		connection, err := net.DialTimeout("tcp4", resolved.String(), timeout)
		if err == nil {
			connection.Close()
		}
		report(began, "a TCP connection alone", err)
		time.Sleep(connectPause)
	}
}

func report(began time.Time, kind string, err error) {
	outcome := "ok"
	if err != nil {
		outcome = err.Error()
	}
	fmt.Printf("%.3f\t%s\t%d\t%q\n", float64(began.UnixMilli())/1000, kind, time.Since(began).Milliseconds(), outcome)
}

func encrypt(client *http.Client, spoken protocol) error {
	// net/http cannot rewind this body, so it cannot send the request a second time.
	request, err := http.NewRequest(http.MethodPost, spoken.url, io.NopCloser(bytes.NewReader(spoken.body)))
	if err != nil {
		return err
	}
	request.ContentLength = int64(len(spoken.body))
	request.Header.Set("Content-Type", spoken.contentType)

	response, err := client.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()

	body, err := io.ReadAll(response.Body)
	if err != nil {
		return err
	}
	if response.StatusCode != http.StatusOK {
		return fmt.Errorf("HTTP status %d: %s", response.StatusCode, body)
	}
	if spoken.name == "grpc" && response.Trailer.Get("Grpc-Status") != "0" {
		return fmt.Errorf("gRPC status %s: %s", response.Header.Get("Grpc-Status"), response.Header.Get("Grpc-Message"))
	}
	return nil
}

func loadTLS(folder string) *tls.Config {
	certificate, err := tls.LoadX509KeyPair(folder+"/tls.crt", folder+"/tls.key")
	if err != nil {
		log.Fatal(err)
	}
	authority, err := os.ReadFile(folder + "/ca.crt")
	if err != nil {
		log.Fatal(err)
	}

	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(authority)
	return &tls.Config{Certificates: []tls.Certificate{certificate}, RootCAs: roots, CurvePreferences: []tls.CurveID{tls.X25519}}
}
