// Bench compares the CPU time of the library, the bare stub and Go's own AES-GCM, and prints one JSON line for each ratio.
package main

import (
	"bytes"
	"context"
	"crypto/aes"
	"crypto/cipher"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"io"
	"log"
	"math"
	"os"
	"slices"
	"strings"
	"syscall"
	"time"

	claviger "example.org/claviger.git/client/go"
	pb "example.org/claviger.git/client/go/clavigerv1"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
)

const (
	key          = "tenants/default/keys/bench"
	turns        = 31
	callsPerTurn = 200
	fileBytes    = 64 << 20
	chunkBytes   = 64 << 10
)

func main() {
	config := must(claviger.ConfigFromEnv())
	// Both sides ask the same node.
	config.Addr = config.Addr[:strings.IndexAny(config.Addr+",", ",;")]
	client := must(claviger.New(config))
	defer client.Close()
	report("go: an encryption through the library / through the bare stub, CPU time", compareCalls(client, config), 1.2, true)
	encrypting, decrypting := compareFiles(client)
	report("go: encrypting a file / Go's own AES-GCM, speed", encrypting, 0.5, false)
	report("go: decrypting a file / Go's own AES-GCM, speed", decrypting, 0.5, false)
}

func compareCalls(client *claviger.Client, config claviger.Config) float64 {
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(must(os.ReadFile(config.CAFile)))
	own := must(tls.LoadX509KeyPair(config.CertFile, config.KeyFile))
	transport := credentials.NewTLS(&tls.Config{RootCAs: roots, Certificates: []tls.Certificate{own}})
	conn := must(grpc.NewClient(config.Addr, grpc.WithTransportCredentials(transport)))
	defer conn.Close()
	stub, plaintext := pb.NewCryptoClient(conn), make([]byte, 256)
	return medianRatio(func() {
		for range callsPerTurn {
			must(client.Encrypt(context.Background(), key, plaintext, claviger.EncryptionContext{"row": "7"}))
		}
	}, func() {
		for range callsPerTurn {
			// Every call needs a deadline, with or without the library.
			ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
			must(stub.Encrypt(ctx, &pb.EncryptRequest{Name: key, Plaintext: plaintext, Context: []*pb.ContextPair{{Name: "row", Value: "7"}}}))
			cancel()
		}
	})
}

// compareFiles reads from memory and discards the output, so that no disk hides the library's cost. The bare cipher copies nothing.
func compareFiles(client *claviger.Client) (encrypting, decrypting float64) {
	ctx, plaintext := context.Background(), make([]byte, fileBytes)
	rand.Read(plaintext)
	ciphertext := must(io.ReadAll(must(client.NewEncryptingReader(ctx, key, bytes.NewReader(plaintext), nil))))
	aead := must(cipher.NewGCM(must(aes.NewCipher(make([]byte, 32)))))
	nonce, output := make([]byte, aead.NonceSize()), make([]byte, 0, chunkBytes+aead.Overhead())
	var sealed [][]byte
	for chunk := range slices.Chunk(plaintext, chunkBytes) {
		sealed = append(sealed, aead.Seal(nil, nonce, chunk, nil))
	}
	encrypting = medianRatio(func() {
		for chunk := range slices.Chunk(plaintext, chunkBytes) {
			aead.Seal(output, nonce, chunk, nil)
		}
	}, func() {
		must(io.Copy(io.Discard, must(client.NewEncryptingReader(ctx, key, bytes.NewReader(plaintext), nil))))
	})
	decrypting = medianRatio(func() {
		for _, chunk := range sealed {
			must(aead.Open(output, nonce, chunk, nil))
		}
	}, func() {
		must(io.Copy(io.Discard, must(client.NewDecryptingReader(ctx, key, bytes.NewReader(ciphertext), nil))))
	})
	return encrypting, decrypting
}

// medianRatio runs both in turns, so that a change of the machine's load hits both.
func medianRatio(numerator, denominator func()) float64 {
	ratios := make([]float64, turns)
	for i := range ratios {
		ratios[i] = cpuTime(numerator) / cpuTime(denominator)
	}
	slices.Sort(ratios)
	return ratios[turns/2]
}

func cpuTime(work func()) float64 {
	now := func() int64 {
		var usage syscall.Rusage
		must(0, syscall.Getrusage(syscall.RUSAGE_SELF, &usage))
		return usage.Utime.Nano() + usage.Stime.Nano()
	}
	before := now()
	work()
	return float64(now() - before)
}

func report(name string, measured, aim float64, atMost bool) {
	line := map[string]any{"name": name, "measured": math.Round(measured*100) / 100, "aim": aim, "at_most": atMost}
	must(0, json.NewEncoder(os.Stdout).Encode(line))
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}
