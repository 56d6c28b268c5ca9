// Generate writes the stubs in clavigerv1 from the .proto files, without protoc. Run it with `go generate` in the module's folder.
package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"github.com/bufbuild/protocompile"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protodesc"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/pluginpb"
)

const module = "example.org/claviger.git/client/go"

var plugins = []string{
	"google.golang.org/protobuf/cmd/protoc-gen-go", // the version in go.mod
	"google.golang.org/grpc/cmd/protoc-gen-go-grpc@v1.6.2",
}

func main() {
	request, err := compile("../../proto/proto")
	if err != nil {
		log.Fatal(err)
	}
	for _, plugin := range plugins {
		if err := run(plugin, request); err != nil {
			log.Fatalf("%s: %v", plugin, err)
		}
	}
}

// compile returns what protoc would send to a plugin for the public API below root.
func compile(root string) (*pluginpb.CodeGeneratorRequest, error) {
	paths, _ := filepath.Glob(root + "/claviger/v1/*.proto")
	if len(paths) == 0 {
		return nil, fmt.Errorf("%s has no .proto files", root)
	}

	request := &pluginpb.CodeGeneratorRequest{}
	options := []string{"module=" + module}
	for _, path := range paths {
		name := "claviger/v1/" + filepath.Base(path)
		request.FileToGenerate = append(request.FileToGenerate, name)
		options = append(options, "M"+name+"="+module+"/clavigerv1;clavigerv1")
	}
	request.Parameter = proto.String(strings.Join(options, ","))

	compiler := protocompile.Compiler{
		Resolver:       protocompile.WithStandardImports(&protocompile.SourceResolver{ImportPaths: []string{root}}),
		SourceInfoMode: protocompile.SourceInfoStandard,
	}
	files, err := compiler.Compile(context.Background(), request.FileToGenerate...)

	added := map[string]bool{}
	var addAfterImports func(protoreflect.FileDescriptor)
	addAfterImports = func(file protoreflect.FileDescriptor) {
		if added[file.Path()] {
			return
		}
		added[file.Path()] = true
		for i := range file.Imports().Len() {
			addAfterImports(file.Imports().Get(i).FileDescriptor)
		}
		request.ProtoFile = append(request.ProtoFile, protodesc.ToFileDescriptorProto(file))
	}
	if err != nil {
		return nil, err
	}
	for _, file := range files {
		addAfterImports(file)
	}
	return request, nil
}

func run(plugin string, request *pluginpb.CodeGeneratorRequest) error {
	input, err := proto.Marshal(request)
	if err != nil {
		return err
	}

	command := exec.Command("go", "run", plugin)
	command.Stdin = bytes.NewReader(input)
	command.Stderr = os.Stderr
	output, err := command.Output()
	if err != nil {
		return err
	}

	var response pluginpb.CodeGeneratorResponse
	if err := proto.Unmarshal(output, &response); err != nil {
		return err
	}
	if response.Error != nil {
		return errors.New(response.GetError())
	}

	for _, file := range response.File {
		if err := os.WriteFile(file.GetName(), []byte(file.GetContent()), 0o644); err != nil {
			return err
		}
	}
	return nil
}
