// Package comments holds the schema's comments on resources and their fields, which compiled descriptors lack.
package comments

import (
	_ "embed"
	"encoding/json"
	"sync"

	"google.golang.org/protobuf/reflect/protoreflect"
)

// commentsJSON maps the full names of kinds and fields to their comments. "make generate" writes it.
//
//go:embed comments.json
var commentsJSON []byte

var byName = sync.OnceValue(func() (all map[protoreflect.FullName]string) {
	if err := json.Unmarshal(commentsJSON, &all); err != nil {
		panic("decode the embedded comments: " + err.Error())
	}
	return all
})

// Of returns the comment on a kind's message or on a field within it, as one line. It is empty if there is none.
func Of(name protoreflect.FullName) string { return byName()[name] }
