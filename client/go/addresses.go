// Chooses among the addresses of one DNS name, which may belong to several nodes.

package claviger

import (
	"context"
	"net"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
)

// An address has this long before the next one is dialed too (RFC 8305 section 5).
const nextAddressDelay = 250 * time.Millisecond

// resolveAddress turns "host:port" into a list of "ip:port".
func resolveAddress(ctx context.Context, address string) ([]string, error) {
	ctx, cancel := context.WithTimeout(ctx, connectTimeout)
	defer cancel()
	host, port, _ := net.SplitHostPort(address)
	ips, err := net.DefaultResolver.LookupHost(ctx, host)
	var remotes []string
	for _, ip := range ips {
		remotes = append(remotes, net.JoinHostPort(ip, port))
	}
	return remotes, err
}

// listRemotes returns the addresses in the order in which to dial them. While DNS fails, it uses the last answer.
func (n *node) listRemotes(ctx context.Context) ([]string, error) {
	remotes, err := n.resolve(ctx, n.address)
	n.mu.Lock()
	defer n.mu.Unlock()
	if err == nil {
		n.remotes = remotes
	} else if n.remotes == nil {
		return nil, err
	}
	// In a sorted ring every address gets its turn, even if DNS shuffles its answers.
	ring := slices.Sorted(slices.Values(n.remotes))
	if i := slices.Index(ring, n.failedRemote); i >= 0 {
		return slices.Concat(ring[i+1:], ring[:i+1]), nil
	}
	return n.remotes, nil
}

// dialAny returns the first connection that completes its handshakes. net.Dialer would stop at the first address that accepts TCP,
// which the kernel also does for a hung node.
func (n *node) dialAny(ctx context.Context, files *tlsFiles) (*grpc.ClientConn, string, *Error) {
	remotes, err := n.listRemotes(ctx)
	if err != nil {
		return nil, "", connectError(err)
	}

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	type result struct {
		conn   *grpc.ClientConn
		remote string
		err    *Error
	}
	results := make(chan result)
	returned := make(chan struct{})
	defer close(returned)

	dial := func(remote string) {
		conn, err := n.dial(ctx, remote, files)
		select {
		case results <- result{conn, remote, err}:
		case <-returned:
			if err == nil {
				conn.Close()
			}
		}
	}

	var failures []*Error
	for next := 0; len(failures) < len(remotes); next++ {
		if next < len(remotes) {
			go dial(remotes[next])
		}
		select {
		case <-time.After(nextAddressDelay):
		case r := <-results:
			if r.err == nil {
				return r.conn, r.remote, nil
			}
			failures = append(failures, r.err)
		}
	}
	return nil, "", joinDialErrors(failures)
}

// joinDialErrors keeps every cause, so that a closed port does not hide a problem with a certificate.
func joinDialErrors(failures []*Error) *Error {
	var messages []string
	isTimeout := false
	for _, failure := range failures {
		if failure.Kind == ErrDenied {
			return failure
		}
		messages = append(messages, failure.Message)
		isTimeout = isTimeout || failure.isDialTimeout
	}
	slices.Sort(messages)
	joined := newError(codes.Unavailable, ErrUnreachable, strings.Join(slices.Compact(messages), ", "))
	joined.isDialTimeout = isTimeout
	return joined
}
