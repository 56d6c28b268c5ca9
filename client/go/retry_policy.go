// Which calls may be sent twice. Each RPC declares that with `option (retry)` in its .proto file.

package claviger

import (
	"fmt"
	"strings"

	pb "example.org/claviger.git/client/go/clavigerv1"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
)

type retryPolicy int

const (
	onlyIfUnsent retryPolicy = iota // only if it is certain that no node has done anything
	sequential                      // only after the previous attempt has ended
	hedged                          // two nodes may have it at once
)

// declaredPolicies has every RPC by its full name, such as "/claviger.v1.Keys/GetKey".
var declaredPolicies = readDeclaredPolicies()

func readDeclaredPolicies() map[string]pb.RetryPolicy {
	policies := map[string]pb.RetryPolicy{}
	protoregistry.GlobalFiles.RangeFilesByPackage("claviger.v1", func(file protoreflect.FileDescriptor) bool {
		for i := range file.Services().Len() {
			service := file.Services().Get(i)
			for j := range service.Methods().Len() {
				method := service.Methods().Get(j)
				policies[fmt.Sprintf("/%s/%s", service.FullName(), method.Name())] = proto.GetExtension(method.Options(), pb.E_Retry).(pb.RetryPolicy)
			}
		}
		return true
	})
	return policies
}

// choosePolicy gives an unknown method the safest policy.
func choosePolicy(method string, request proto.Message) retryPolicy {
	if outer, ok := request.(*pb.CreateKeyWithOptionsRequest); ok {
		if outer.GetProtectionLevel() == pb.ProtectionLevel_PROTECTION_LEVEL_HSM {
			return sequential // a second node would generate another key in the HSM
		}
		request = outer.GetKey()
	}
	if creation, ok := request.(*pb.CreateKeyRequest); ok && strings.Contains(creation.GetAlgorithm().String(), "RSA") {
		return sequential // it takes seconds, which a second node would spend as well
	}

	switch declaredPolicies[method] {
	case pb.RetryPolicy_RETRY_POLICY_ALWAYS:
		return hedged
	case pb.RetryPolicy_RETRY_POLICY_SEQUENTIAL:
		return sequential
	}
	return onlyIfUnsent
}
