package schemas

import (
	"slices"

	"github.com/bufbuild/protocompile/ast"
	"github.com/bufbuild/protocompile/parser"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/descriptorpb"
)

// takeMapEntryOptions removes "option map_entry = true" from a file, and returns the messages that had it. Older
// versions of Confluent's libraries write a map as a repeated message with this option, which the parser rejects.
func takeMapEntryOptions(file *ast.FileNode) (map[ast.Node]bool, error) {
	entries := map[ast.Node]bool{}
	err := ast.Walk(file, &ast.SimpleVisitor{DoVisitMessageNode: func(m *ast.MessageNode) error {
		if slices.ContainsFunc(m.Decls, isMapEntryOption) {
			m.Decls = slices.DeleteFunc(m.Decls, isMapEntryOption)
			entries[m] = true
		}
		return nil
	}})
	return entries, err
}

func isMapEntryOption(element ast.MessageElement) bool {
	option, ok := element.(*ast.OptionNode)
	return ok && option.Name.Parts[0].Value() == "map_entry" && option.Val.Value() == ast.Identifier("true")
}

// markMapEntries sets the option that takeMapEntryOptions has removed in the descriptors of those messages.
func markMapEntries(file parser.Result, messages []*descriptorpb.DescriptorProto, entries map[ast.Node]bool) {
	for _, m := range messages {
		if entries[file.MessageNode(m)] {
			m.Options = &descriptorpb.MessageOptions{MapEntry: proto.Bool(true)}
		}
		markMapEntries(file, m.NestedType, entries)
	}
}
