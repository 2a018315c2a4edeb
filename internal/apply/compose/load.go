package compose

import (
	"cmp"
	"context"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"github.com/compose-spec/compose-go/v2/cli"
	"github.com/compose-spec/compose-go/v2/consts"
	"github.com/compose-spec/compose-go/v2/loader"
	"github.com/compose-spec/compose-go/v2/types"
	"github.com/sirupsen/logrus"
	"gopkg.in/yaml.v3"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// Options selects a Compose project, like the global flags of "docker compose".
type Options struct {
	// Seed is called for each directory that the caller must copy before it creates the apps. If Seed is nil, such a
	// directory is an error.
	Seed func(Seed)
	// Files are the Compose files, in the order in which they are merged. There is at least one.
	Files []*argonv1.ManifestFile
	// Dir is the project directory, against which relative paths are resolved.
	Dir string
	// Name overrides the project name.
	Name string
	// Environment holds the variables for interpolation, as NAME=VALUE.
	Environment []string
	// EnvFiles replace the file ".env" in Dir as the source of further variables.
	EnvFiles []string
	Profiles []string
	// ExternalShares replace the absolute bind mounts and the volumes with driver_opts that they contain.
	ExternalShares []*argonv1.ExternalShare
}

// IsCompose reports whether a file is a Compose file rather than a stream of Argon documents.
func IsCompose(f *argonv1.ManifestFile) bool {
	var keys map[string]yaml.Node
	_ = yaml.Unmarshal(f.GetContent(), &keys) // The file's loader reports syntax errors.
	has := func(key string) bool { return keys[key].Kind != 0 }
	return !has("kind") && (has("services") || has("include") || strings.Contains(filepath.Base(f.GetName()), "compose"))
}

// DefaultFiles returns the paths of the files that "docker compose" would load in a directory: the
// main file and its override file. It returns nil if there is no main file.
func DefaultFiles(dir string) (paths []string) {
	for _, names := range [][]string{cli.DefaultFileNames, cli.DefaultOverrideFileNames} {
		i := slices.IndexFunc(names, func(name string) bool {
			_, err := os.Stat(filepath.Join(dir, name))
			return err == nil
		})
		if i < 0 {
			break
		}
		paths = append(paths, filepath.Join(dir, names[i]))
	}
	return paths
}

func skipServiceFiles(l *loader.Options) { l.SkipResolveEnvironment, l.SkipResolveLabels = true, true }

// load parses, interpolates, merges and validates the Compose files.
func load(ctx context.Context, o Options, adjust func(*loader.Options)) (_ *types.Project, warnings []string, err error) {
	defer captureWarnings(&warnings)()
	env, err := cli.NewProjectOptions(nil, cli.WithWorkingDirectory(o.Dir), cli.WithEnv(o.Environment),
		cli.WithEnvFiles(o.EnvFiles...), cli.WithDotEnv)
	if err != nil {
		return nil, nil, err
	}
	details := types.ConfigDetails{WorkingDir: env.WorkingDir, Environment: env.Environment}
	for _, f := range o.Files {
		details.ConfigFiles = append(details.ConfigFiles, types.ConfigFile{Filename: f.GetName(), Content: f.GetContent()})
	}
	project, err := loader.LoadWithContext(ctx, details, adjust, func(l *loader.Options) {
		name := cmp.Or(o.Name, env.Environment[consts.ComposeProjectName])
		l.SetProjectName(cmp.Or(name, loader.NormalizeProjectName(filepath.Base(env.WorkingDir))), name != "")
		if l.Profiles = o.Profiles; len(o.Profiles) == 0 {
			l.Profiles = strings.Fields(strings.ReplaceAll(env.Environment[consts.ComposeProfiles], ",", " "))
		}
	})
	return project, warnings, err
}

// logrusMu guards the global logger of logrus, through which compose-go reports its warnings.
var logrusMu sync.Mutex

// captureWarnings appends compose-go's warnings to a list until the returned function is called.
func captureWarnings(list *[]string) (stop func()) {
	logrusMu.Lock()
	previous := logrus.StandardLogger().Formatter
	logrus.SetFormatter(warningCollector{list})
	return func() {
		logrus.SetFormatter(previous)
		logrusMu.Unlock()
	}
}

// warningCollector is a logrus formatter that prints nothing.
type warningCollector struct{ list *[]string }

func (w warningCollector) Format(e *logrus.Entry) ([]byte, error) {
	*w.list = append(*w.list, e.Message)
	return nil, nil
}
