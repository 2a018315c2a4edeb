package apply

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/apply/compose"
	"github.com/argon-cluster/argon/internal/cli/completion"
	"github.com/argon-cluster/argon/internal/cli/session"
)

// source holds the flags that select files and a Compose project.
type source struct {
	paths   []string
	compose compose.Options
}

func (s *source) addFlags(cmd *cobra.Command) {
	flags := cmd.Flags()
	flags.StringArrayVarP(&s.paths, "file", "f", nil,
		"read documents or a Compose project from `FILE|DIR`, or - for standard input (repeatable)")
	flags.StringVar(&s.compose.Name, "name", "", "use `NAME` as the name of the Compose project")
	flags.StringArrayVar(&s.compose.EnvFiles, "env-file", nil,
		"read the variables for Compose files from `FILE` instead of .env (repeatable)")
	flags.StringArrayVar(&s.compose.Profiles, "profile", nil, "enable the Compose profile `NAME` (repeatable)")
	completion.Files(cmd, "file")
	completion.Files(cmd, "env-file")
}

// read returns the files with Argon documents, and the Compose project that the other files form.
// The project is nil if there are no Compose files.
func (s *source) read(sess *session.Session) (documents []*argonv1.ManifestFile, project *compose.Options, err error) {
	files, err := readFiles(sess, s.paths)
	if err != nil {
		return nil, nil, err
	}
	o := s.compose
	for _, f := range files {
		if compose.IsCompose(f) {
			o.Files = append(o.Files, f)
		} else {
			documents = append(documents, f)
		}
	}
	switch {
	case len(o.Files) > 0:
		o.Dir, o.Environment = filepath.Dir(o.Files[0].GetName()), os.Environ()
		return documents, &o, nil
	case o.Name != "" || len(o.EnvFiles)+len(o.Profiles) > 0:
		return nil, nil, errors.New("--name, --env-file and --profile apply only to Compose files")
	}
	return documents, nil, nil
}

// readFiles reads the named files and directories. The error lists every unreadable file.
func readFiles(sess *session.Session, paths []string) (files []*argonv1.ManifestFile, err error) {
	names, err := filesIn(paths)
	if err != nil {
		return nil, err
	}
	if len(names) == 0 && len(paths) > 0 {
		return nil, fmt.Errorf("no YAML files in %s", strings.Join(paths, ", "))
	}
	var problems []string
	for _, name := range names {
		var data []byte
		var failed error
		if name == "-" {
			name = "standard input"
			data, failed = io.ReadAll(sess.In)
		} else {
			data, failed = os.ReadFile(name)
		}
		if failed != nil {
			problems = append(problems, fmt.Sprintf("read %s: %v", name, failed))
		}
		files = append(files, &argonv1.ManifestFile{Name: name, Content: data})
	}
	if len(problems) > 0 {
		return nil, errors.New(strings.Join(problems, "; "))
	}
	return files, nil
}

// filesIn expands paths to files, replacing each directory with its Compose files if it has
// any, and otherwise with all its YAML files.
func filesIn(paths []string) (files []string, err error) {
	for _, path := range paths {
		about, err := os.Stat(path)
		switch {
		case path == "-":
			files = append(files, path)
		case err != nil:
			return nil, err
		case !about.IsDir():
			files = append(files, path)
		case compose.DefaultFiles(path) != nil:
			files = append(files, compose.DefaultFiles(path)...)
		default:
			entries, err := os.ReadDir(path) // sorted by name
			if err != nil {
				return nil, err
			}
			for _, e := range entries {
				if !e.IsDir() && slices.Contains([]string{".yaml", ".yml"}, filepath.Ext(e.Name())) {
					files = append(files, filepath.Join(path, e.Name()))
				}
			}
		}
	}
	return files, nil
}
