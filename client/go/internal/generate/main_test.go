// Holds the committed stubs to the .proto files. Comments are not compared.

package main

import (
	"slices"
	"strings"
	"testing"

	pb "example.org/claviger.git/client/go/clavigerv1"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protodesc"
	"google.golang.org/protobuf/reflect/protoregistry"
)

func TestStubsMatchTheProtoFiles(t *testing.T) {
	const advice = "run `go generate` in client/go"
	request, err := compile("../../../../proto/proto")
	if err != nil {
		t.Fatal(err)
	}
	if count := protoregistry.GlobalFiles.NumFilesByPackage("claviger.v1"); count != len(request.FileToGenerate) {
		t.Errorf("there are stubs of %d files, and %d .proto files: delete those of removed files, and %s", count, len(request.FileToGenerate), advice)
	}
	var methods []string
	for _, source := range request.ProtoFile {
		if !slices.Contains(request.FileToGenerate, source.GetName()) {
			continue
		}
		source.SourceCodeInfo = nil
		generated, err := protoregistry.GlobalFiles.FindFileByPath(source.GetName())
		if err != nil || !proto.Equal(source, protodesc.ToFileDescriptorProto(generated)) {
			t.Errorf("the stubs of %s are out of date: %s", source.GetName(), advice)
		}
		for _, service := range source.Service {
			for _, method := range service.Method {
				methods = append(methods, service.GetName()+"/"+method.GetName())
			}
		}
	}
	for _, service := range []grpc.ServiceDesc{
		pb.Approvals_ServiceDesc, pb.Audit_ServiceDesc, pb.Cluster_ServiceDesc, pb.Credentials_ServiceDesc, pb.Crypto_ServiceDesc,
		pb.Keys_ServiceDesc, pb.Objects_ServiceDesc, pb.Roles_ServiceDesc, pb.Seal_ServiceDesc, pb.SecurityKeys_ServiceDesc,
	} {
		methods = slices.DeleteFunc(methods, func(method string) bool {
			name, ok := strings.CutPrefix("claviger.v1."+method, service.ServiceName+"/")
			return ok && (slices.ContainsFunc(service.Methods, func(m grpc.MethodDesc) bool { return m.MethodName == name }) ||
				slices.ContainsFunc(service.Streams, func(s grpc.StreamDesc) bool { return s.StreamName == name }))
		})
	}
	if len(methods) > 0 {
		t.Errorf("%v have no stubs: %s, and list a new service in this test", methods, advice)
	}
}
