// Package claviger is the Go client of Claviger, a replicated key store.
//
// A [Client] finds a node that answers, repeats what is safe to repeat within one deadline, and never reads older data than before.
// Keys have full names, "tenants/acme/keys/invoices", or short ones, "invoices". Each [Error] says who must act.
package claviger

//go:generate go run ./internal/generate

import (
	"cmp"
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	pb "example.org/claviger.git/client/go/clavigerv1"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/metadata"
)

// While a far or cut-off node answers, the client checks this often whether a better one can answer again.
const nearProbeInterval = 10 * time.Second

// Client is a client of one cluster. It is safe for concurrent use: make one, and share it.
type Client struct {
	near, far []*node
	deadline  time.Duration
	tenant    string // "tenants/{tenant}"
	closed    context.Context
	close     context.CancelFunc
	crypto    pb.CryptoClient
	keys      pb.KeysClient

	floor     revisionFloor
	order     atomic.Pointer[[]*node] // the node that answered last, the others of its region, then the other region
	nextProbe atomic.Pointer[time.Time]
}

// NewFromEnv is [New] with [ConfigFromEnv].
func NewFromEnv() (*Client, error) {
	config, err := ConfigFromEnv()
	if err != nil {
		return nil, err
	}
	return New(config)
}

// New reads the files, but does not connect yet. Certificates are read again before each new connection and after a denial,
// a token also every second: their renewal needs no restart.
func New(config Config) (*Client, error) { return NewWithDialOptions(config) }

// NewWithDialOptions is [New] with gRPC options for every connection, such as a stats handler or interceptors. These see each
// attempt of a call. The client dials, does TLS and retries by itself, so it overrides the options for these.
func NewWithDialOptions(config Config, options ...grpc.DialOption) (*Client, error) {
	addresses, near, err := parseAddresses(config.Addr)
	if err := cmp.Or(err, config.validate()); err != nil {
		return nil, err
	}

	files := &reloading[tlsFiles]{
		paths: []string{config.CAFile, config.CertFile, config.KeyFile},
		load:  func() (*tlsFiles, error) { return loadTLSFiles(config) },
	}
	if _, err := files.get(0); err != nil {
		return nil, err
	}

	var token *reloading[string]
	if path := config.TokenFile; path != "" {
		token = &reloading[string]{paths: []string{path}, load: func() (*string, error) { return loadToken(path) }}
		if _, err := token.get(0); err != nil {
			return nil, err
		}
	}

	c := &Client{deadline: cmp.Or(config.Deadline, defaultDeadline), tenant: fullTenantName(cmp.Or(config.Tenant, "default"))}
	c.closed, c.close = context.WithCancel(context.Background())
	c.crypto = pb.NewCryptoClient(c)
	c.keys = pb.NewKeysClient(c)

	// The order is random, so that many clients spread over the nodes.
	for _, i := range rand.Perm(len(addresses)) {
		n := &node{
			address: addresses[i], isFar: i >= near, isOnly: len(addresses) == 1, resolve: resolveAddress,
			closed: c.closed, domain: config.Domain, tls: files, token: token, dialOptions: slices.Clone(options),
		}
		if n.isFar {
			c.far = append(c.far, n)
		} else {
			c.near = append(c.near, n)
		}
	}

	c.prefer(c.near[0])
	return c, nil
}

// Close closes the connections. Calls that are in flight fail.
func (c *Client) Close() error {
	c.close()
	return nil
}

// Revision returns the newest revision in any answer to this client.
func (c *Client) Revision() uint64 { return c.floor.newestSeen.Load() }

// AtLeast makes every later answer reflect at least this revision, which another program got from [Client.Revision].
// If the cluster never had that revision, later reads are refused.
func (c *Client) AtLeast(revision uint64) {
	raise(&c.floor.required, revision)
	raise(&c.floor.newestSeen, revision)
}

func fullTenantName(tenant string) string { return "tenants/" + strings.TrimPrefix(tenant, "tenants/") }

func (c *Client) fullKeyName(key string) string {
	if key == "" || strings.Contains(key, "/") {
		return key
	}
	return c.tenant + "/keys/" + key
}

func (c *Client) prefer(n *node) {
	ours := c.near
	others := c.far
	if n.isFar {
		ours, others = others, ours
	}
	i := slices.Index(ours, n)
	order := slices.Concat(ours[i:], ours[:i], others)
	c.order.Store(&order)
}

// skip makes calls begin at the address after n. After the last near address come the far ones, and then the near ones again.
func (c *Client) skip(n *node) {
	all := slices.Concat(c.near, c.far)
	c.prefer(all[(slices.Index(all, n)+1)%len(all)])
}

// callWithFailover sends a request until a node answers, no node can answer, or the deadline has passed. Only the first attempt
// is sure to have ended when it returns, so that one has a function of its own.
func (c *Client) callWithFailover(ctx context.Context, policy retryPolicy, sendFirst, send sendFunc) (any, error) {
	now := time.Now()
	order := c.order.Load()
	deadline := now.Add(c.deadline)
	if given, ok := ctx.Deadline(); ok && given.Before(deadline) {
		deadline = given
	}

	switch {
	case c.closed.Err() != nil:
		return nil, configError("the client is closed")
	case !deadline.After(now):
		return nil, newError(codes.DeadlineExceeded, ErrDeadline, "the deadline had passed before the call")
	case ctx.Err() != nil:
		return nil, ctx.Err()
	}

	first := (*order)[0]
	result, err := (&call{ctx: ctx, policy: policy, send: send, order: *order, beganAt: now, deadline: deadline}).run(sendFirst)

	switch {
	case err != nil && c.closed.Err() != nil:
		return nil, configError("the client was closed during the call; a change may have been made")
	case result.node == nil && errors.Is(err, ErrUnavailable) && c.order.Load() == order && !first.isAnswering():
		// The next call begins with nodes that this one may have had no time to ask.
		i := slices.IndexFunc(*order, func(n *node) bool { return n.isFar != first.isFar })
		c.prefer((*order)[max(i, 1)%len(*order)])
	case result.isSilent:
		c.skip(result.node)
	case result.node != nil && err != context.Canceled:
		if result.node != first {
			c.prefer(result.node)
		}
		if result.node.isFar {
			c.preferNodeThatServes(c.near)
		}
	}
	return result.answer, err
}

// preferNodeThatServes looks for a current node in the background, so that a silent node does not delay calls.
func (c *Client) preferNodeThatServes(regions ...[]*node) {
	due := c.nextProbe.Load()
	next := time.Now().Add(nearProbeInterval)
	if due != nil && time.Now().Before(*due) || !c.nextProbe.CompareAndSwap(due, &next) {
		return
	}

	check := func(ctx context.Context, c *connection) (any, error) {
		var headers metadata.MD
		request := &grpc_health_v1.HealthCheckRequest{Service: pb.Crypto_ServiceDesc.ServiceName}
		health, err := grpc_health_v1.NewHealthClient(c.conn).Check(ctx, request, grpc.Header(&headers))
		if len(headers[cutOffHeader]) > 0 {
			return grpc_health_v1.HealthCheckResponse_UNKNOWN, err
		}
		return health.GetStatus(), err
	}

	var nearNodeServes atomic.Bool
	for _, n := range slices.Concat(regions...) {
		go func() {
			ctx, cancel := context.WithTimeout(c.closed, nearProbeInterval)
			defer cancel()

			connection := n.acquire(false)
			switch connection.attempt(ctx, check).answer {
			case grpc_health_v1.HealthCheckResponse_SERVING:
				if !n.isFar {
					nearNodeServes.Store(true)
				}
				if !n.isFar || !nearNodeServes.Load() {
					c.prefer(n)
				}
			case grpc_health_v1.HealthCheckResponse_NOT_SERVING:
				n.leave(connection)
			}
		}()
	}
}
