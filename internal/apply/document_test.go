package apply

import (
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// Read must never silently skip a YAML document. Pruning removes resources that have no document,
// so it would remove the skipped document's resource.
func TestReadSkipsNoDocument(t *testing.T) {
	const a, b = "{kind: volume, name: a}", "{kind: volume, name: b}"
	for _, text := range []string{
		a + "\n--- " + b + "\n",
		"--- " + a + "\r\n---\t" + b,
		"--- # first\n" + a + "\n...\n--- # second\r\nkind: volume\r\nname: b\r\n...\n# end\n---",
	} {
		if list, err := Read("f", []byte(text)); err != nil || len(list) != 2 {
			t.Errorf("Read(%q) = %v, %v; want 2 documents", text, list, err)
		}
	}
	for _, text := range []string{
		a + "\n" + b + "\n",
		a + "\n...\n" + b + "\n",
		a + "\r---\r" + b + "\r",
		"  kind: volume\n  name: a\nkind: volume\nname: b\n",
	} {
		if list, err := Read("f", []byte(text)); err == nil || !strings.Contains(err.Error(), "after the end of the document") {
			t.Errorf("Read(%q) = %v, %v; want an error about the second document", text, list, err)
		}
	}
}

// Pruning must reject an empty manifest file. Otherwise it would remove every resource that the
// file previously defined.
func TestPruneRefusesEmptyFile(t *testing.T) {
	for _, content := range []string{"", "# nothing\n---\n"} {
		_, err := Service{}.Prune(t.Context(), &argonv1.PruneRequest{
			Selector: map[string]string{"stack": "shop"},
			Files: []*argonv1.ManifestFile{
				{Name: "a.yaml", Content: []byte("{kind: volume, name: a}")},
				{Name: "b.yaml", Content: []byte(content)},
			},
		})
		if err == nil || !strings.Contains(err.Error(), "b.yaml has no documents") {
			t.Errorf("Prune with b.yaml = %q returned %v, want an error about the empty file", content, err)
		}
	}
}

// YAML scalars and merge keys ("<<") are interpreted as in Kubernetes manifests, except that
// mapping keys are always strings.
func TestReadYAMLForms(t *testing.T) {
	want := &argonv1.Volume{
		Meta: &argonv1.Meta{Name: "a", Labels: map[string]string{"1": "2026-01-02", "b": "hi"}},
		Spec: &argonv1.VolumeSpec{On: "s1", SizeBytes: 1e9, Replicas: 3, Trust: true},
	}
	d := read(t, "{<<: [{kind: volume, replicas: 1}, {kind: app}], name: a, on: s1, sizeBytes: 1e9, replicas: 0x3, trust: yes, labels: {1: 2026-01-02, b: !!binary aGk=}}")
	if !proto.Equal(d.Request, want) {
		t.Errorf("got %v, want %v", d.Request, want)
	}
}
