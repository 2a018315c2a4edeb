package filetree

import (
	"path/filepath"
)

// Within reports whether name is dir or is below dir. The test is lexical, and follows no symlinks.
func Within(name, dir string) bool {
	rel, err := filepath.Rel(dir, name)
	return err == nil && filepath.IsLocal(rel)
}
