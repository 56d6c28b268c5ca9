// Package clavigertest starts a real development node for the tests of a service.
package clavigertest

import (
	"bufio"
	"bytes"
	"io"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	claviger "example.org/claviger.git/client/go"
)

const startTimeout = time.Minute

// Node is a running `clavigerd dev`. It begins without keys.
type Node struct {
	// Admin creates and manages keys, but may not use them.
	Admin *claviger.Client
	// App may encrypt, decrypt, sign and verify with every key of the tenant "default".
	App *claviger.Client
	// AppConfig is App's configuration, for code that makes its own client.
	AppConfig claviger.Config
}

// Start runs clavigerd from PATH on a free loopback port, and returns when the node serves. When the test ends, the node stops and
// its data is deleted. Parallel tests can each start a node.
func Start(t testing.TB) *Node {
	t.Helper()
	folder := t.TempDir()
	address := startProcess(t, folder)
	configFor := func(caller string) claviger.Config {
		file := func(name string) string { return filepath.Join(folder, "tls", name) }
		return claviger.Config{Addr: address, CAFile: file("callers-ca.pem"), CertFile: file(caller + ".pem"), KeyFile: file(caller + ".key")}
	}
	return &Node{Admin: connect(t, configFor("me")), App: connect(t, configFor("app")), AppConfig: configFor("app")}
}

func startProcess(t testing.TB, folder string) (address string) {
	t.Helper()
	var log bytes.Buffer
	command := exec.Command("clavigerd", "dev", "--data", folder, "--listen", "127.0.0.1:0")
	command.Stderr = &log
	command.WaitDelay = time.Second
	killWithParent(command)

	banner, err := command.StdoutPipe()
	if err == nil {
		err = command.Start()
	}
	if err != nil {
		t.Fatalf("clavigertest: %v; install clavigerd, and add its folder to PATH", err)
	}

	stop := func() error {
		command.Process.Kill()
		return command.Wait()
	}
	timeout := time.AfterFunc(startTimeout, func() { banner.Close() })
	defer timeout.Stop()

	// The node prints its address after it has opened.
	for lines := bufio.NewScanner(banner); lines.Scan(); {
		if _, address, ok := strings.Cut(lines.Text(), "export CLAVIGER_ADDR="); ok {
			go io.Copy(io.Discard, banner)
			t.Cleanup(func() { stop() })
			return address
		}
	}

	err = stop()
	t.Fatalf("clavigertest: `clavigerd dev` exited, or did not start within %v (%v):\n%s", startTimeout, err, &log)
	return ""
}

func connect(t testing.TB, config claviger.Config) *claviger.Client {
	t.Helper()
	client, err := claviger.New(config)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { client.Close() })
	return client
}
