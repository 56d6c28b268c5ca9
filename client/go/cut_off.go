// Nodes that use keys without a leader: the client leaves them for a current node, or stops asking them for a revision that they lack.

package claviger

import (
	"sync/atomic"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

const (
	cutOffHeader = "claviger-cut-off"
	// Marks the error of a cut-off node that lacks the requested revision.
	cutOffMetadata = "cut_off"
	// After such an error, current nodes have this long to answer instead.
	currentNodeWait = time.Second
)

// revisionFloor holds the revision that reads ask for.
type revisionFloor struct {
	newestSeen atomic.Uint64
	required   atomic.Uint64 // the program has asked for it, so it is never given up
	refusedAt  atomic.Pointer[time.Time]
}

// raise reports whether the value was lower.
func raise(value *atomic.Uint64, to uint64) bool {
	for old := value.Load(); old < to; old = value.Load() {
		if value.CompareAndSwap(old, to) {
			return true
		}
	}
	return false
}

// isRefusalOfCurrentNode is true for the errors that a cut-off node replaces with Unavailable.
func isRefusalOfCurrentNode(err error) bool {
	code := status.Code(err)
	return code == codes.NotFound || code == codes.FailedPrecondition || code == codes.PermissionDenied
}

// observe restores the floor if the revision is new, because its node then lacks nothing that the client has seen.
func (f *revisionFloor) observe(revision uint64) {
	if raise(&f.newestSeen, revision) {
		f.restore()
	}
}

func (f *revisionFloor) isGivenUp() bool {
	at := f.refusedAt.Load()
	return at != nil && time.Since(*at) >= currentNodeWait
}

func (f *revisionFloor) recordRefusal() {
	now := time.Now()
	f.refusedAt.CompareAndSwap(nil, &now)
}

func (f *revisionFloor) restore() {
	if f.refusedAt.Load() != nil {
		f.refusedAt.Store(nil)
	}
}
