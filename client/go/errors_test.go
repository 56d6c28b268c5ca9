package claviger

import (
	"testing"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

func TestAnErrorHasTheDetailAndMetadataOfItsNode(t *testing.T) {
	metadata := map[string]string{"detail": "needs_approval", "approval_request": "ab"}
	sent, _ := status.New(codes.FailedPrecondition, "wait").WithDetails(&errdetails.ErrorInfo{Reason: "unapproved", Metadata: metadata})

	err := new(node).classify(t.Context(), nil, nil, sent).err
	if err.Detail() != "needs_approval" || err.Metadata()["approval_request"] != "ab" {
		t.Fatalf("got the detail %q and the metadata %v", err.Detail(), err.Metadata())
	}

	if detail := configError("no address").Detail(); detail != "" {
		t.Fatalf("an error of the library has the detail %q", detail)
	}
}
