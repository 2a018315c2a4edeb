package apply

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/argon-cluster/argon/internal/apply"
	"github.com/argon-cluster/argon/internal/cli/session"
)

// readDocuments reads files as the CLI does, and parses them as the server does.
func readDocuments(sess *session.Session, paths []string) ([]*apply.Document, error) {
	files, err := readFiles(sess, paths)
	if err != nil {
		return nil, err
	}
	return apply.Parse(files, false)
}

func TestApplyReadsFiles(t *testing.T) {
	dir := t.TempDir()
	for name, text := range map[string]string{"b.yaml": "kind: network\nname: b", "a.yml": "kind: network\nname: a", "notes.txt": "no"} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	sess := &session.Session{In: strings.NewReader("kind: volume\nname: c\n")}
	list, err := readDocuments(sess, []string{"-", dir})
	if err != nil || fmt.Sprint(list) != "[network a network b volume c]" {
		t.Errorf("got %v, %v", list, err)
	}
	for _, paths := range [][]string{{filepath.Join(dir, "none")}, {t.TempDir()}, {filepath.Join(dir, "notes.txt")}, {dir, filepath.Join(dir, "a.yml")}} {
		if list, err := readDocuments(sess, paths); err == nil {
			t.Errorf("%v: got %v, want an error", paths, list)
		}
	}
}
