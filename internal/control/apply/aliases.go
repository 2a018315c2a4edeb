package apply

import (
	"bytes"
	"fmt"

	yamlv3 "gopkg.in/yaml.v3"
)

// maxExpansion limits the size of a document with its aliases expanded, as a multiple of its text.
const maxExpansion = 20

// checkAliases rejects a document that its YAML aliases make too large. The decoder limits the
// number of aliased nodes but not their size, and it copies the value of each alias.
func checkAliases(text []byte) error {
	if !bytes.Contains(text, []byte("&")) || !bytes.Contains(text, []byte("*")) {
		return nil
	}
	var root yamlv3.Node
	if err := yamlv3.Unmarshal(text, &root); err != nil {
		return err
	}
	// Leading newlines only align the line numbers with the file.
	limit := maxExpansion * len(bytes.TrimLeft(text, "\n"))
	anchors := map[*yamlv3.Node]int{}
	var size func(*yamlv3.Node) int
	size = func(n *yamlv3.Node) int {
		if n.Kind == yamlv3.AliasNode {
			if known, ok := anchors[n.Alias]; ok {
				return known
			}
			return limit + 1 // The alias is inside its own anchor.
		}
		total := 1 + len(n.Value)
		for _, child := range n.Content {
			total = min(total+size(child), limit+1)
		}
		if n.Anchor != "" {
			anchors[n] = total
		}
		return total
	}
	if size(&root) > limit {
		return fmt.Errorf("YAML aliases expand the document to more than %d times its size", maxExpansion)
	}
	return nil
}
