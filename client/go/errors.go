// Why a call failed, sorted by who must act.

package claviger

import (
	"context"
	"fmt"
	"strings"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// Kind says who must act. Test for one with [errors.Is].
type Kind string

const (
	ErrRefused     Kind = "refused"     // the caller: correct the call
	ErrDenied      Kind = "denied"      // an administrator: the certificate or token is not accepted, or lacks a right
	ErrUnavailable Kind = "unavailable" // no one, unless it lasts: repeat the call later
	ErrBroken      Kind = "broken"      // an operator: a node has failed
	ErrConfig      Kind = "config"      // the caller: correct the configuration
)

func (k Kind) Error() string { return string(k) }

// Reason names the cause. Test for one with [errors.Is]; docs/errors.md lists those that have no constant, such as Reason("stale").
type Reason string

const (
	ErrNotFound      Reason = "not_found"
	ErrAlreadyExists Reason = "already_exists"
	ErrDisabled      Reason = "disabled"
	ErrUndecryptable Reason = "undecryptable" // damaged, cut, or of another key or context
	ErrBadSignature  Reason = "bad_signature"
	ErrSealed        Reason = "sealed"
	ErrNoQuorum      Reason = "no_quorum"
	ErrOverloaded    Reason = "overloaded"
	ErrDeadline      Reason = "deadline"    // a change may have been made
	ErrUnreachable   Reason = "unreachable" // no node could be reached, or none could prove that it is one

	ErrRotationWaiting Reason = "rotation_waiting" // see [Client.RotateKey]

	reasonBadRequest Reason = "bad_request"
	reasonLeaving    Reason = "leaving"
	reasonNotFounded Reason = "not_founded"
	reasonUnknown    Reason = "unknown"
)

func (r Reason) Error() string { return string(r) }

// Error is the error of every call, unless its context was canceled. A stream's reader also returns the errors of its source and its context.
type Error struct {
	Kind    Kind
	Reason  Reason // may be empty
	Message string // for people; it may change

	status        *status.Status
	isLate        bool // the call's deadline has passed
	isDialTimeout bool
}

func (e *Error) Error() string {
	if e.Reason == "" || string(e.Reason) == string(e.Kind) {
		return fmt.Sprintf("claviger: %s: %s", e.Kind, e.Message)
	}
	return fmt.Sprintf("claviger: %s (%s): %s", e.Kind, e.Reason, e.Message)
}

// Is matches the error's [Kind] and its [Reason], and [context.DeadlineExceeded] if the call ran out of time.
func (e *Error) Is(target error) bool {
	return target == e.Kind || target == e.Reason || target == context.DeadlineExceeded && (e.isLate || e.Reason == ErrDeadline)
}

// Detail names the exact cause where a reason has several, such as "key_not_found". It may be empty. See docs/errors.md.
func (e *Error) Detail() string { return e.Metadata()["detail"] }

// Metadata returns the node's entries for programs, such as "approval_request". It is nil if there are none.
func (e *Error) Metadata() map[string]string { return errorInfo(e.GRPCStatus()).GetMetadata() }

// GRPCStatus returns the code and the details, for [status.Code] and [status.FromError].
func (e *Error) GRPCStatus() *status.Status {
	if e.status == nil {
		return status.New(codes.Unknown, e.Message)
	}
	return e.status
}

func configError(format string, args ...any) *Error {
	return &Error{Kind: ErrConfig, Message: fmt.Sprintf(format, args...)}
}

// newError classifies a code and a reason, which come from a node or from this library.
func newError(code codes.Code, reason Reason, message string) *Error {
	e := &Error{Kind: ErrBroken, Reason: reason, Message: message, status: status.New(code, message)}
	switch code {
	case codes.Unavailable, codes.DeadlineExceeded:
		e.Kind = ErrUnavailable
	case codes.PermissionDenied, codes.Unauthenticated:
		e.Kind = ErrDenied
	case codes.InvalidArgument, codes.NotFound, codes.AlreadyExists, codes.FailedPrecondition, codes.Aborted, codes.OutOfRange,
		codes.Unimplemented, codes.ResourceExhausted:
		e.Kind = ErrRefused
	}

	if code == codes.ResourceExhausted && (reason == "" || reason == ErrOverloaded) {
		e.Kind = ErrUnavailable
		e.Reason = ErrOverloaded
	}

	e.Message = strings.TrimPrefix(strings.TrimPrefix(message, string(e.Kind)+": "), "not authenticated: ")
	return e
}

// errorInfo returns nil for a status that gRPC made itself.
func errorInfo(s *status.Status) *errdetails.ErrorInfo {
	for _, detail := range s.Details() {
		if info, ok := detail.(*errdetails.ErrorInfo); ok {
			return info
		}
	}
	return nil
}

func unreadableAnswer() *Error {
	return newError(codes.Internal, "broken", "this release of the library cannot read the node's answer")
}
