package apply

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"slices"

	yamlv3 "gopkg.in/yaml.v3"

	"github.com/argon-cluster/argon/internal/host/parselimit"
)

// maxDepth limits the nesting of a document with its aliases expanded.
const maxDepth = 100

// decodeYAML parses one YAML document into maps with string keys, slices and scalars.
func decodeYAML(text []byte, budget *parselimit.YAMLBudget) (any, error) {
	if err := budget.Check(text); err != nil {
		return nil, err
	}
	var root yamlv3.Node
	documents := yamlv3.NewDecoder(bytes.NewReader(text))
	if err := documents.Decode(&root); err != nil {
		return nil, err
	}
	// Reject any further YAML document in the text. If it were silently ignored, the resource that
	// it defines would be pruned.
	if err := documents.Decode(&yamlv3.Node{}); !errors.Is(err, io.EOF) {
		return nil, errors.New(`unexpected text after the end of the document: separate documents with a "---" line`)
	}
	return valueOf(&root, 0)
}

// valueOf converts a YAML node to a Go value. It avoids Node.Decode for collections, because
// Decode's search for duplicate keys takes quadratic time.
func valueOf(n *yamlv3.Node, depth int) (value any, err error) {
	switch {
	case depth > maxDepth:
		return nil, fmt.Errorf("line %d: values are nested more than %d levels deep", n.Line, maxDepth)
	case n.Kind == yamlv3.DocumentNode:
		return valueOf(n.Content[0], depth)
	case n.Kind == yamlv3.AliasNode:
		return valueOf(n.Alias, depth)
	case n.Kind == yamlv3.MappingNode:
		return mapOf(n, depth)
	case n.Kind == yamlv3.SequenceNode:
		list := make([]any, len(n.Content))
		for i := 0; i < len(list) && err == nil; i++ {
			list[i], err = valueOf(n.Content[i], depth+1)
		}
		return list, err
	case n.ShortTag() == "!!timestamp": // no field takes a timestamp
		return n.Value, nil
	}
	err = n.Decode(&value)
	return value, err
}

// mapOf converts a YAML mapping to a Go map. It treats every key as a string, so that a field named
// "on" is not read as a boolean.
func mapOf(n *yamlv3.Node, depth int) (fields map[string]any, err error) {
	fields = map[string]any{}
	for pair := range slices.Chunk(n.Content, 2) {
		key := cmp.Or(pair[0].Alias, pair[0])
		if key.Kind != yamlv3.ScalarNode {
			return nil, fmt.Errorf("line %d: a key must be a string", key.Line)
		}
		if _, twice := fields[key.Value]; twice {
			return nil, fmt.Errorf("line %d: key %q is already set", key.Line, key.Value)
		}
		if fields[key.Value], err = valueOf(pair[1], depth+1); err != nil {
			return nil, err
		}
	}
	if !expandMergeKey(fields) {
		return nil, fmt.Errorf("line %d: the merge key << requires a map or a list of maps", n.Line)
	}
	return fields, nil
}

// expandMergeKey expands the YAML merge key "<<" (https://yaml.org/type/merge.html). It removes
// that key from the fields map, and adds each merged entry that the map does not already contain.
// It reports whether the merge key is absent or valid.
func expandMergeKey(fields map[string]any) bool {
	value, ok := fields["<<"]
	if !ok {
		return true
	}
	delete(fields, "<<")
	sources, ok := value.([]any)
	if !ok {
		sources = []any{value}
	}
	for _, source := range sources {
		defaults, ok := source.(map[string]any)
		if !ok {
			return false
		}
		for key, v := range defaults {
			if _, set := fields[key]; !set {
				fields[key] = v
			}
		}
	}
	return true
}
