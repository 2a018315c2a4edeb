// Package apply manages resources declaratively. It parses YAML documents, compares them with the
// cluster, and plans and executes the creations, updates and removals in dependency order. It also
// exports resources as documents.
//
// A document consists of a kind, a name, labels and a spec. Fields that the document
// omits keep their current values. Every change goes through an operation of package resource, which
// validates the change. The client is responsible for reading files, importing images and showing
// progress.
package apply

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"google.golang.org/protobuf/encoding/protojson"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/internal/catalog/fieldlimit"
	"github.com/argon-cluster/argon/internal/host/parselimit"
	"github.com/argon-cluster/argon/internal/resource"
)

// Document is the desired state of one resource.
type Document struct {
	// Where is the document's location for error messages, such as "shop.yaml, line 3".
	Where string
	// file is the file that Parse found the document in.
	file *argonv1.ManifestFile
	// pull is the policy for the document's container image.
	pull argonv1.PullPolicy
	resource.Object
	// Request has the meta and the spec that the document asks for.
	Request schema.Object
	// present holds the fields that the document sets, by schema name, including nested fields.
	present    map[string]any
	directives Directives
	// leftToCluster holds the paths of the computed fields that the document sets to an empty value.
	leftToCluster []string
}

// separator matches the "---" that starts a YAML document. The document's content may follow on the
// same line.
var separator = regexp.MustCompile(`(?m)^---(?:[ \t]+|\r?$)`)

const (
	// maxDocuments limits the documents of one request. Each document can become a step of a plan.
	maxDocuments = fieldlimit.MaxList
	// maxProblems limits the mistakes that one error lists.
	maxProblems = 20
)

// problems collects the first maxProblems mistakes in a request.
type problems []error

func (p *problems) add(err error) {
	if err != nil && !p.full() {
		*p = append(*p, err)
	}
}

func (p *problems) full() bool { return len(*p) == maxProblems }

func (p *problems) err() error { return errors.Join(*p...) }

// Read parses the documents of a file. The error lists the invalid documents.
func Read(file string, data []byte) ([]*Document, error) {
	var r reader
	list := r.read(file, data)
	return list, r.err()
}

// reader parses the files of one request, which share its limits.
type reader struct {
	problems
	budget    parselimit.YAMLBudget
	documents int
}

func (r *reader) read(file string, data []byte) (list []*Document) {
	parts := separator.Split(string(data), maxDocuments+1)
	r.documents += len(parts)
	if r.documents > maxDocuments {
		r.add(fmt.Errorf("%s: too many documents (limit %d in all files)", file, maxDocuments))
		return nil
	}
	lines := 0
	for _, text := range parts {
		part, before := []byte(text), lines
		lines += strings.Count(text, "\n")
		if blank(part) || r.full() {
			continue
		}
		first := lines + 1 - strings.Count(strings.TrimLeft(text, " \t\r\n"), "\n")
		where := fmt.Sprintf("%s, line %d", file, first)
		d, err := r.readAt(before, part)
		if err != nil {
			r.add(fmt.Errorf("%s: %w", where, err))
			continue
		}
		if d.Where = where; strings.HasSuffix(file, ConvertedSuffix) {
			d.Where = strings.TrimSuffix(file, ConvertedSuffix)
		}
		list = append(list, d)
	}
	return list
}

// readAt parses a document that follows the given number of lines. An invalid document is parsed again
// with padding, so that the error has the file's line numbers. Padding all documents takes quadratic time.
func (r *reader) readAt(lines int, text []byte) (*Document, error) {
	budget := r.budget
	d, err := readOne(text, &r.budget)
	if err != nil && lines > 0 {
		_, located := readOne(append(bytes.Repeat([]byte("\n"), lines), text...), &budget)
		return nil, cmp.Or(located, err)
	}
	return d, err
}

// blank reports whether part contains only whitespace and comments.
func blank(part []byte) bool {
	for line := range bytes.Lines(part) {
		if line = bytes.TrimSpace(line); len(line) > 0 && line[0] != '#' {
			return false
		}
	}
	return true
}

func readOne(text []byte, budget *parselimit.YAMLBudget) (*Document, error) {
	value, err := decodeYAML(text, budget)
	if err != nil {
		return nil, errors.New(strings.Join(strings.Fields(strings.TrimPrefix(err.Error(), "yaml: ")), " "))
	}
	fields, ok := value.(map[string]any)
	if !ok {
		return nil, errors.New("document must be a map of fields, such as kind: app")
	}
	kind, _ := fields["kind"].(string)
	if kindNamed(kind) == nil {
		return nil, fmt.Errorf("invalid kind %v (want one of %s)", fields["kind"], strings.Join(Kinds, ", "))
	}
	kind = kindNamed(kind).name()
	d := &Document{Object: resource.Object{Kind: kind}, Request: schema.New(kindNamed(kind).resource)}
	delete(fields, "kind")
	if d.Name, _ = fields["name"].(string); d.Name == "" {
		return nil, fmt.Errorf("%s: name is required", kind)
	}
	if d.directives, err = takeDirectives(fields); err != nil {
		return nil, fmt.Errorf("%s: %w", d, err)
	}
	if fields, err = nestFields(d.Request, fields); err != nil {
		return nil, fmt.Errorf("%s: %w", d, err)
	}
	if d.present, err = translateMessage(fields, d.Request.ProtoReflect().Descriptor(), ""); err != nil {
		return nil, fmt.Errorf("%s: %w", d, err)
	}
	data, err := json.Marshal(d.present)
	if err != nil {
		return nil, err
	}
	if err := protojson.Unmarshal(data, d.Request); err != nil {
		_, message, _ := strings.Cut(err.Error(), "): ") // drop the position, which refers to the generated JSON
		return nil, fmt.Errorf("%s: %s", d, message)
	}
	if err := fieldlimit.Check(d.Request); err != nil {
		return nil, fmt.Errorf("%.100s: %w", d, err)
	}
	if d.directives.Replace {
		d.present["spec"] = allFields(schema.Spec(d.Request).ProtoReflect())
	}
	d.omitClusterFields(d.present, d.Request.ProtoReflect(), "")
	return d, nil
}

// Sort puts documents in creation order and rejects duplicates.
func Sort(list []*Document) error {
	var found problems
	seen := map[resource.Object]*Document{}
	for _, d := range list {
		if other := seen[d.Object]; other != nil {
			found.add(fmt.Errorf("%s: %s is already defined in %s", d.Where, d, other.Where))
		}
		seen[d.Object] = d
	}
	slices.SortStableFunc(list, func(a, b *Document) int { return a.rank() - b.rank() })
	return found.err()
}

// rank returns a document's position in the creation order, which depends on its kind. An app that
// joins a messaging group comes after the other apps, because the app that owns the group must
// first allow it to join.
func (d *Document) rank() int {
	rank := 2 * slices.Index(Kinds, d.Kind)
	if app, ok := d.Request.(*argonv1.App); ok {
		if group := app.GetSpec().GetTemplate().GetContainer().GetMessagingGroup(); group != "" && group != d.Name {
			rank++
		}
	}
	return rank
}
