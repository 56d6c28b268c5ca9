// One logical call: which node is asked next, when a second one is asked beside a silent one, and when to give up.

package claviger

import (
	"context"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc/codes"
)

const (
	// The first and the longest pause between two rounds through all nodes.
	pauseMin = 20 * time.Millisecond
	pauseMax = 250 * time.Millisecond
	// A node that has a request and answers no call for this long counts as silent, and the next one is asked beside it.
	hedgeDelay = 300 * time.Millisecond
	// The least time for one node while there are others to ask, but at most half of the whole time.
	attemptMin = time.Second
	// The least time from the start of a call until a far node gets a request that a near node still has.
	farHedgeDelay = time.Second
	// The call fails when nodes have reported a missing quorum for this long. The first of them had already waited for an election.
	noQuorumMax = 2500 * time.Millisecond
)

// causes are ordered by how much they say about the cluster: a node that answered knows more than one that did not.
// The empty one stands for all others.
var causes = []Reason{ErrUnreachable, ErrDeadline, "", ErrOverloaded, ErrNoQuorum, reasonNotFounded, ErrSealed}

func rank(reason Reason) int {
	if !slices.Contains(causes, reason) {
		reason = ""
	}
	return slices.Index(causes, reason)
}

type pendingAttempt struct {
	connection  *connection
	beganAt     time.Time
	cancel      context.CancelFunc
	isAbandoned bool // its connection was given up as silent, but an answer still counts
}

type call struct {
	ctx      context.Context
	policy   retryPolicy
	send     sendFunc
	order    []*node
	beganAt  time.Time
	deadline time.Time

	outcomes          chan outcome
	pending           []pendingAttempt
	round             []*node // the nodes that this round has not asked yet
	isWorthRetry      bool    // a node of this round may be able to answer soon
	noQuorumSince     time.Time
	cause             *Error // the one with the highest rank
	localRefusal      *Error
	lastFailures      map[*node]string
	redials           map[*node]int
	silentConnections int
}

// run returns the first answer, or the error of the whole call. The first attempt runs on the caller's goroutine, which saves the
// growth of a new stack; race gets a goroutine only if that attempt is slow.
func (c *call) run(sendFirst sendFunc) (outcome, error) {
	c.outcomes = make(chan outcome, len(c.order)+silentConnectionsMax)
	c.round = c.order[1:]
	ctx, first := c.begin(c.order[0])

	var result outcome
	var err error
	raced := make(chan struct{})
	race := func() {
		defer close(raced)
		result, err = c.race()
		for _, p := range c.pending {
			p.cancel()
		}
	}

	timer := time.AfterFunc(hedgeDelay, race)
	c.outcomes <- first.attempt(ctx, sendFirst)
	if timer.Stop() {
		race()
	}

	<-raced
	return result, err
}

// begin limits the time for one node, so that a hanging one leaves time for the others. A very short time is not divided:
// its parts could be too short for every node.
func (c *call) begin(n *node) (context.Context, *connection) {
	now := time.Now()
	deadline := c.deadline
	whole := c.deadline.Sub(c.beganAt)
	if share := now.Add(max(min(attemptMin, whole/2), whole/3, hedgeDelay)); c.policy != onlyIfUnsent && len(c.order) > 1 && share.Before(deadline) {
		deadline = share
	}
	ctx, cancel := context.WithDeadline(c.ctx, deadline)
	connection := n.acquire(c.policy == onlyIfUnsent)
	c.pending = append(c.pending, pendingAttempt{connection: connection, beganAt: now, cancel: cancel})
	return ctx, connection
}

func (c *call) isPending(n *node) bool {
	return slices.ContainsFunc(c.pending, func(p pendingAttempt) bool { return p.connection.node == n && !p.isAbandoned })
}

func (c *call) race() (outcome, error) {
	pause := pauseMin
	pausedUntil := time.Time{}
	for {
		var wake <-chan time.Time
		var canceled <-chan struct{}
		if len(c.outcomes) == 0 {
			hasTime := c.ctx.Err() == nil && time.Now().Before(c.deadline)
			lacksQuorum := !c.noQuorumSince.IsZero() && time.Since(c.noQuorumSince) >= noQuorumMax
			if len(c.round) == 0 && c.isWorthRetry && !lacksQuorum {
				// The pause is random, so that clients that failed together do not repeat together.
				c.round = slices.DeleteFunc(slices.Clone(c.order), c.isPending)
				c.isWorthRetry = false
				pausedUntil = time.Now().Add(min(pause/2+rand.N(pause/2), time.Until(c.deadline)))
				pause = min(2*pause, pauseMax)
			}
			if hasTime && len(c.round) > 0 && (len(c.pending) == 0 || c.policy == hedged) {
				wait := max(time.Until(pausedUntil), c.timeUntilHedge())
				if wait <= 0 {
					ctx, connection := c.begin(c.round[0])
					c.round = c.round[1:]
					go func() { c.outcomes <- connection.attempt(ctx, c.send) }()
					continue
				}
				wake = time.After(wait)
				canceled = c.ctx.Done()
			} else if len(c.pending) == 0 {
				return outcome{}, c.giveUp()
			} else if hasTime && c.policy == hedged && c.mayLeaveSilentConnection() && c.isPending(c.order[0]) {
				wake = time.After(c.abandonSilentAttempt())
			}
		}

		select {
		case <-wake:
		case <-canceled:
		case o := <-c.outcomes:
			i := slices.IndexFunc(c.pending, func(p pendingAttempt) bool { return p.connection == o.connection })
			c.pending[i].cancel()
			c.pending = slices.Delete(c.pending, i, i+1)

			if o.err == nil {
				return o, nil
			}
			if err := c.recordFailure(o); err != nil {
				return o, err
			}
		}
	}
}

// timeUntilHedge returns the time until all pending nodes count as silent. A busy node keeps answering some calls, so overload
// does not multiply the load.
func (c *call) timeUntilHedge() (wait time.Duration) {
	for _, p := range c.pending {
		wait = max(wait, hedgeDelay-time.Since(p.beganAt), hedgeDelay-time.Since(p.connection.lastAnswerAt()))
		if !p.connection.node.isFar && c.round[0].isFar {
			wait = max(wait, farHedgeDelay-time.Since(c.beganAt))
		}
	}
	return wait
}

// With several addresses, the next address takes over from a silent one instead.
func (c *call) mayLeaveSilentConnection() bool {
	return len(c.order) == 1 && c.silentConnections < silentConnectionsMax
}

// abandonSilentAttempt hedges the newest attempt on a new connection once it is silent. It returns the time until the next check.
func (c *call) abandonSilentAttempt() time.Duration {
	p := &c.pending[len(c.pending)-1]
	// The wait doubles, because the call may just be slow, and each copy slows it further.
	if wait := silenceMax<<c.silentConnections - min(time.Since(p.beganAt), time.Since(p.connection.lastAnswerAt())); wait > 0 {
		return wait
	}
	if !p.connection.node.leave(p.connection) {
		return reconnectInterval
	}
	p.isAbandoned = true
	c.silentConnections++
	c.requeue(p.connection.node)
	return 0
}

// requeue asks an address again in this round, after the other addresses of its region.
func (c *call) requeue(n *node) {
	i := 0
	for i < len(c.round) && c.round[i].isFar == n.isFar {
		i++
	}
	c.round = slices.Concat(c.round[:i], []*node{n}, c.round[i:])
}

// recordFailure returns an error if the failure ends the call.
func (c *call) recordFailure(o outcome) error {
	switch {
	case c.ctx.Err() == context.Canceled:
		return context.Canceled
	case o.isLocal:
		c.localRefusal = o.err
		return nil
	case o.err.Kind != ErrUnavailable:
		return o.err
	case c.policy == onlyIfUnsent && o.wasSent && o.err.Reason == ErrUnreachable:
		return newError(codes.Unavailable, reasonUnknown, "the connection broke, and the call may or may not have been carried out")
	case c.policy == onlyIfUnsent && o.wasSent:
		return o.err
	}

	if c.cause == nil {
		c.lastFailures = map[*node]string{}
		c.redials = map[*node]int{}
	}
	if c.cause == nil || rank(o.err.Reason) >= rank(c.cause.Reason) {
		c.cause = o.err
	}
	if o.err.Reason == ErrNoQuorum && c.noQuorumSince.IsZero() {
		c.noQuorumSince = time.Now()
	}
	c.lastFailures[o.node] = o.err.Message
	// Waiting is useless if every node is sealed, not initialized or unreachable.
	c.isWorthRetry = c.isWorthRetry || o.wasSent || o.isBroken

	switch {
	case c.isPending(o.node) || slices.Contains(c.round, o.node): // a newer attempt has taken over
	case o.shouldRedial && c.redials[o.node] < o.node.reconnectBudget():
		c.redials[o.node]++
		c.requeue(o.node)
	case o.err.isDialTimeout && c.mayLeaveSilentConnection():
		c.silentConnections++
		c.requeue(o.node)
	}
	return nil
}

func (c *call) giveUp() error {
	switch {
	case c.ctx.Err() == context.Canceled:
		return context.Canceled
	case c.localRefusal != nil && (c.cause == nil || rank(c.cause.Reason) <= rank(ErrDeadline)):
		return c.localRefusal
	}

	var failures []string
	for _, n := range c.order {
		if message, ok := c.lastFailures[n]; ok {
			failures = append(failures, n.address+": "+message)
		}
	}

	err := *c.cause
	err.Message = strings.Join(failures, "; ")
	err.isLate = !time.Now().Before(c.deadline)
	return &err
}
