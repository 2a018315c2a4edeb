// Package parselimit parses untrusted YAML and XML with absolute limits on the size of the result. A
// limit on the input is not enough: two bytes can become a value of hundreds of bytes, and a YAML alias
// copies any amount of data.
package parselimit

import (
	"bytes"
	"encoding/xml"
	"errors"
	"fmt"
	"regexp"

	yamlv3 "gopkg.in/yaml.v3"
	"sigs.k8s.io/yaml"
)

const (
	// maxValues limits the elements and attributes of an XML document, and the characters that can start
	// a value in a YAML document.
	maxValues = 100_000
	// maxAliasBytes limits the size that aliases add to one YAML document.
	maxAliasBytes = 256 << 10
	// maxYAMLBytes limits the expanded size of all documents that share a YAMLBudget.
	maxYAMLBytes = 8 << 20
	// nodeBytes is the size of a YAML node without its text.
	nodeBytes = 32
)

// YAMLBudget limits the total expanded size of the documents in one request. The zero value is ready to use.
type YAMLBudget struct{ used int }

// Check returns an error if the YAML stream in text is malformed, or is too large with its aliases
// expanded. Otherwise the text is safe to decode. Only the stream's first document is checked.
func (b *YAMLBudget) Check(text []byte) error {
	if err := checkYAMLText(text); err != nil {
		return err
	}
	var root yamlv3.Node
	if err := yamlv3.Unmarshal(text, &root); err != nil {
		return err
	}
	e := expansion{anchors: map[*yamlv3.Node]int{}}
	size := e.size(&root)
	if e.added > maxAliasBytes {
		return fmt.Errorf("YAML aliases expand the document by more than %d KiB", maxAliasBytes>>10)
	}
	b.used += size
	if b.used > maxYAMLBytes {
		return fmt.Errorf("the YAML documents take more than %d MiB when parsed", maxYAMLBytes>>20)
	}
	return nil
}

// tagDirective matches the definition of a prefix that the parser would copy into each tagged node.
var tagDirective = regexp.MustCompile(`%TAG[ \t]+!`)

// checkYAMLText bounds the memory that the parser needs before any alias is expanded.
func checkYAMLText(text []byte) error {
	indicators := 0
	for _, c := range []byte(",:-?[{") {
		indicators += bytes.Count(text, []byte{c})
	}
	if indicators > maxValues {
		return fmt.Errorf("the YAML document has too many values (limit %d)", maxValues)
	}
	if tagDirective.Match(bytes.ReplaceAll(text, []byte{0}, nil)) { // The text may be UTF-16.
		return errors.New("YAML TAG directives are not supported")
	}
	return nil
}

// expansion measures a YAML document without expanding its aliases.
type expansion struct {
	// anchors holds the sizes of the anchored nodes that have been measured.
	anchors map[*yamlv3.Node]int
	// added is the total size of the aliases.
	added int
}

func (e *expansion) size(n *yamlv3.Node) int {
	if e.added > maxAliasBytes {
		return 0 // Stop before the sums can overflow.
	}
	if n.Kind == yamlv3.AliasNode {
		size, measured := e.anchors[n.Alias]
		if !measured { // The alias is inside its own anchor.
			size = maxAliasBytes + 1
		}
		e.added += size
		return size
	}
	size := nodeBytes + len(n.Value)
	for _, child := range n.Content {
		size += e.size(child)
	}
	if n.Anchor != "" {
		e.anchors[n] = size
	}
	return size
}

// UnmarshalYAML decodes the first document in text into v, which uses JSON field tags.
func UnmarshalYAML(text []byte, v any) error {
	if err := new(YAMLBudget).Check(text); err != nil {
		return err
	}
	return yaml.Unmarshal(text, v)
}

// UnmarshalXML is like xml.Unmarshal, which expands no custom entities.
func UnmarshalXML(text []byte, v any) error {
	if bytes.Count(text, []byte("<"))-bytes.Count(text, []byte("</"))+bytes.Count(text, []byte("=")) > maxValues {
		return fmt.Errorf("the XML document has too many elements and attributes (limit %d)", maxValues)
	}
	return xml.Unmarshal(text, v)
}
