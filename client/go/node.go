// One configured address: its connection, and one attempt of a call on it.

package claviger

import (
	"cmp"
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

const unknownCallMessage = "the nodes that were asked do not know this call: upgrade them"

// node is one address of Config.Addr. Behind a load balancer or a DNS name, each connection may lead to another server.
type node struct {
	address     string
	isFar       bool
	isOnly      bool // the client has no other address
	resolve     func(ctx context.Context, address string) ([]string, error)
	closed      context.Context // ends when the client is closed
	domain      string
	tls         *reloading[tlsFiles]
	token       *reloading[string] // nil if the caller has a certificate
	dialOptions []grpc.DialOption

	mu           sync.Mutex
	current      *connection
	answeredAt   time.Time
	canceledWait time.Duration // how long canceled attempts have waited since the last answer
	remotes      []string      // the last answer of DNS
	failedRemote string        // the remote address of the last connection that was given up
	budgetFullAt time.Time     // see leave
}

// connection is shared by calls from the start of its dial. It closes when its node and all its calls have released it.
type connection struct {
	node       *node
	answeredAt time.Time // guarded by node.mu
	users      atomic.Int64
	close      context.CancelFunc
	dialed     chan struct{} // closed when the fields below are set
	files      *tlsFiles
	conn       *grpc.ClientConn
	remote     string
	err        *Error
}

func (c *connection) release() {
	if c.users.Add(-1) == 0 {
		c.close()
	}
}

func (c *connection) isDialing() bool {
	select {
	case <-c.dialed:
		return false
	default:
		return true
	}
}

func (c *connection) isReady() bool {
	return !c.isDialing() && c.err == nil && c.conn.GetState() == connectivity.Ready
}

// acquire returns the current connection, or starts a new one. The caller must release it.
func (n *node) acquire(mustBeNew bool) *connection {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.current == nil || mustBeNew || !n.current.isDialing() && !n.current.isReady() {
		if n.current != nil {
			n.current.release()
		}

		ctx, cancel := context.WithCancel(n.closed)
		c := &connection{node: n, close: cancel, dialed: make(chan struct{})}
		c.users.Store(1)
		n.current = c

		go func() {
			defer close(c.dialed)
			c.files, _ = n.tls.get(0)
			if c.conn, c.remote, c.err = n.dialAny(ctx, c.files); c.err == nil {
				context.AfterFunc(ctx, func() { c.conn.Close() })
			}
		}()
	}

	n.current.users.Add(1)
	return n.current
}

func (c *connection) lastAnswerAt() time.Time {
	c.node.mu.Lock()
	defer c.node.mu.Unlock()
	return c.answeredAt
}

// isAnswering tells a context with too little time from a node that hangs: only the second is a reason to leave the node.
func (n *node) isAnswering() bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return time.Since(n.answeredAt) < silenceMax
}

// sendFunc sends a request once. The context carries the token and the attempt's deadline.
type sendFunc func(context.Context, *connection) (answer any, err error)

// outcome is the end of one attempt. An error that is not ErrUnavailable ends the call, unless isLocal is set.
type outcome struct {
	node         *node
	connection   *connection
	answer       any
	err          *Error
	wasSent      bool // the node may have carried the call out
	isBroken     bool // the connection is lost; a new one may work
	isLocal      bool // only this node refuses; another may not
	isSilent     bool // the attempt was canceled, and the node has stopped responding
	shouldRedial bool // nothing was done, and the next connection may lead to another node
}

// attempt sends a request once, gives up the connection if its node cannot answer, and releases the connection.
func (c *connection) attempt(ctx context.Context, send sendFunc) outcome {
	defer c.release()
	n := c.node
	beganAt := time.Now()
	o := n.sendOnce(ctx, c, send)
	o.connection = c

	switch {
	case o.err == nil:
		n.mu.Lock()
		now := time.Now()
		n.answeredAt = now
		c.answeredAt = now
		n.canceledWait = 0
		n.mu.Unlock()
	case ctx.Err() == context.Canceled:
		// A dial has its own timeout, and may be about to reach another address.
		if o.isSilent = n.recordCanceledWait(time.Since(beganAt)); o.isSilent && !c.isDialing() {
			n.leave(c)
		}
	case isNodeUnavailable(o.err.status), o.err.Reason == ErrUnreachable && !o.wasSent && !o.err.isDialTimeout:
		o.shouldRedial = n.leave(c) && !o.wasSent
	}
	return o
}

func (n *node) sendOnce(ctx context.Context, c *connection, send sendFunc) outcome {
	if c.isDialing() {
		select {
		case <-c.dialed:
		case <-ctx.Done():
			return outcome{node: n, err: connectError(ctx.Err())}
		}
	}

	if c.err != nil {
		return outcome{node: n, err: c.err, isLocal: c.err.Kind == ErrDenied}
	}

	var token *string
	if n.token != nil {
		token, _ = n.token.get(tokenRereadAfter)
		headers, _ := metadata.FromOutgoingContext(ctx)
		headers = headers.Copy()
		headers.Set("authorization", "Bearer "+*token)
		ctx = metadata.NewOutgoingContext(ctx, headers)
	}

	answer, err := send(ctx, c)
	if err == nil {
		return outcome{node: n, answer: answer}
	}

	failure := n.classify(ctx, c, token, status.Convert(err))
	// A node closes the connection after a refused token.
	if failure.isBroken || status.Code(err) == codes.Unauthenticated {
		n.forget(c)
	}
	return failure
}

func (n *node) classify(ctx context.Context, c *connection, token *string, s *status.Status) outcome {
	info := errorInfo(s)
	o := outcome{node: n, err: newError(s.Code(), Reason(info.GetReason()), s.Message())}
	o.err.status = s

	switch {
	case o.err.Kind == ErrDenied:
		if isReplaced, err := n.areCredentialsReplaced(c, token); isReplaced {
			o.err = newError(codes.Unavailable, "", o.err.Message)
			o.isBroken = true
		} else if err != nil {
			o.err.Message += fmt.Sprintf("; these are earlier credentials, because their file cannot be used now (%v)", err)
		}
	case info != nil:
		_, o.isLocal = info.Metadata["revision"] // the node never had a revision that the client has seen
		o.wasSent = o.err.Reason != ErrSealed && o.err.Reason != reasonNotFounded && o.err.Reason != reasonLeaving
	case s.Code() == codes.Unimplemented && token != nil:
		o.err = newError(codes.PermissionDenied, "denied", "this call needs a certificate, not a token")
		o.isLocal = true
	case s.Code() == codes.Unimplemented:
		o.err.Message = cmp.Or(s.Message(), unknownCallMessage)
		o.isLocal = true
	case s.Code() == codes.DeadlineExceeded || s.Code() == codes.Canceled:
		// After a timeout the connection may hang together with its node. One canceled attempt says too little about it.
		o.err = newError(codes.DeadlineExceeded, ErrDeadline, "the node did not answer in time")
		o.wasSent = true
		o.isBroken = ctx.Err() != context.Canceled && !n.isAnswering()
	case s.Code() == codes.Unavailable || o.err.Kind == ErrBroken && !c.isReady():
		o.err = newError(codes.Unavailable, ErrUnreachable, "the connection broke")
		o.wasSent = true
		o.isBroken = true
	default:
		o.wasSent = true
	}
	return o
}

// areCredentialsReplaced is true if the files hold another token or certificate than the one that was denied.
func (n *node) areCredentialsReplaced(c *connection, token *string) (bool, error) {
	if token != nil {
		newest, err := n.token.get(0)
		return *newest != *token, err
	}
	newest, err := n.tls.get(0)
	return !newest.own.Leaf.Equal(c.files.own.Leaf), err
}
