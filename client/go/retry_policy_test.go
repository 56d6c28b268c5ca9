// Pins the retry policy of each RPC. `go test -v -run RetryPolicies` prints them.

package claviger

import (
	"maps"
	"os"
	"slices"
	"strings"
	"testing"

	pb "example.org/claviger.git/client/go/clavigerv1"
)

func TestRetryPoliciesArePinned(t *testing.T) {
	names := map[retryPolicy]string{onlyIfUnsent: "ONLY_IF_UNSENT", sequential: "SEQUENTIAL", hedged: "ALWAYS"}
	effective := map[string]string{}
	for _, method := range slices.Sorted(maps.Keys(declaredPolicies)) {
		rpc := strings.TrimPrefix(method, "/claviger.v1.")
		effective[rpc] = names[choosePolicy(method, nil)]
		t.Log(rpc, effective[rpc])
		if declaredPolicies[method] == pb.RetryPolicy_RETRY_POLICY_UNSPECIFIED {
			t.Errorf("%s declares no retry policy: add `option (retry)` in its .proto file", rpc)
		}
	}
	for line := range strings.Lines(string(must(os.ReadFile("../retry-policies.txt")))) {
		if row := strings.Fields(line); len(row) > 0 && line[0] != '#' && effective[row[0]] != row[1] {
			t.Errorf("%s has the policy %q, but retry-policies.txt says %s", row[0], effective[row[0]], row[1])
		}
	}
}

func TestRSACreationAndUnknownMethodsAreNotHedged(t *testing.T) {
	rsa := &pb.CreateKeyRequest{Algorithm: pb.Algorithm_ALGORITHM_RSA_SIGN_PSS_2048_SHA256}
	if policy := choosePolicy(pb.Keys_CreateKey_FullMethodName, rsa); policy != sequential {
		t.Error("RSA:", policy)
	}
	for key, expected := range map[*pb.CreateKeyRequest]retryPolicy{rsa: sequential, nil: hedged} {
		if policy := choosePolicy(pb.Keys_CreateKeyWithOptions_FullMethodName, &pb.CreateKeyWithOptionsRequest{Key: key}); policy != expected {
			t.Error("with options:", key, policy)
		}
	}
	inHSM := &pb.CreateKeyWithOptionsRequest{ProtectionLevel: pb.ProtectionLevel_PROTECTION_LEVEL_HSM}
	if policy := choosePolicy(pb.Keys_CreateKeyWithOptions_FullMethodName, inHSM); policy != sequential {
		t.Error("in an HSM:", policy)
	}
	if policy := choosePolicy("/claviger.v1.Keys/GetUnknown", nil); policy != onlyIfUnsent {
		t.Error("an unknown method:", policy)
	}
}
