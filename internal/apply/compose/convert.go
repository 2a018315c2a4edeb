package compose

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"maps"
	"math"
	"regexp"
	"slices"
	"strings"

	"github.com/compose-spec/compose-go/v2/loader"
	"github.com/compose-spec/compose-go/v2/types"
	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/internal/apply"
	"github.com/argon-cluster/argon/internal/resource"
)

// Convert loads a Compose project and returns its documents. It reads any local file that the project
// names, so a server must use [Uploads] instead. The error lists every key that prevents the
// project from running.
func Convert(ctx context.Context, o Options) (*argonv1.ConvertComposeResponse, error) {
	var unsupported []loader.UnsupportedAttribute
	project, warnings, err := load(ctx, o, findUnsupported(&unsupported))
	if err != nil {
		return nil, err
	}
	unresolved, _, err := load(ctx, o, func(l *loader.Options) { skipServiceFiles(l); l.ResolvePaths = false })
	if err != nil {
		return nil, err
	}
	c := &converter{
		project: project, unresolved: unresolved, seed: o.Seed, externalShares: o.ExternalShares,
		report: report{warnings: warnings}, documents: map[documentKey]document{},
	}
	c.reportUnsupported(unsupported)
	c.convert()
	if len(c.errors) > 0 {
		return nil, errors.New(strings.Join(sortedSet(c.errors), "; "))
	}
	manifest, err := c.manifest(o.Files[0].GetName())
	return &argonv1.ConvertComposeResponse{Manifest: manifest, Selector: c.labels("", nil), Warnings: sortedSet(c.warnings)}, err
}

// converter holds the state of one conversion.
type converter struct {
	report
	project *types.Project
	// unresolved is the project with its paths as written.
	unresolved     *types.Project
	seed           func(Seed)
	externalShares []*argonv1.ExternalShare
	defaults       projectExtension
	services       []*service
	documents      map[documentKey]document
}

type documentKey struct{ requestType, name string }

type document struct {
	position int
	// origin is the Compose key or the local file that the document was made from.
	origin     string
	request    schema.Object
	directives apply.Directives
}

func (c *converter) convert() {
	c.readExtension("", c.project.Extensions, &c.defaults)
	for _, name := range c.project.ServiceNames() {
		c.addService(name)
	}
	if len(c.services) == 0 {
		c.fail("services", "no service is enabled")
	}
	c.connectNetworks()
	c.mountVolumes()
	c.applyDefaultMemory()
	for _, s := range c.services {
		c.mountSecrets(s)
		s.applyExtension()
		c.addRoutes(s)
		s.stopFirstByDefault()
		if s.container.GetMemoryReservationBytes() >= s.template.GetMemoryBytes() {
			s.container.MemoryReservationBytes = 0
		}
		c.add(s.key(), s.app, apply.Directives{Replace: true})
	}
}

// addService adds a service after its dependencies, so that a job is updated before the services that
// await it. The loader has rejected cycles.
func (c *converter) addService(name string) {
	config, enabled := c.project.Services[name]
	if !enabled || c.service(name) != nil {
		return
	}
	awaits := map[string]bool{}
	for _, other := range slices.Sorted(maps.Keys(config.DependsOn)) {
		if c.addService(other); c.service(other) != nil {
			maps.Copy(awaits, c.service(other).awaits)
		}
		if config.DependsOn[other].Condition == types.ServiceConditionCompletedSuccessfully {
			awaits[other] = true
		}
	}
	c.services = append(c.services, c.newService(config, awaits))
}

func (c *converter) service(name string) *service {
	if i := slices.IndexFunc(c.services, func(s *service) bool { return s.Name == name }); i >= 0 {
		return c.services[i]
	}
	return nil
}

// add records a document. Adding the same origin again has no effect.
func (c *converter) add(origin string, r schema.Object, d apply.Directives) {
	key := documentKey{string(proto.MessageName(r)), r.GetMeta().GetName()}
	if other, ok := c.documents[key]; !ok {
		c.documents[key] = document{len(c.documents), origin, r, d}
	} else if other.origin != origin && !(d.External && other.directives.External) {
		c.fail(origin, "has the same name in Argon (%s) as %s: rename one of them", key.name, other.origin)
	}
}

func (c *converter) manifest(fileName string) (*argonv1.ManifestFile, error) {
	file := &argonv1.ManifestFile{Name: fileName + apply.ConvertedSuffix, PullPolicies: map[string]argonv1.PullPolicy{}}
	for _, key := range slices.SortedFunc(maps.Keys(c.documents), func(a, b documentKey) int {
		return cmp.Or(cmp.Compare(a.requestType, b.requestType), cmp.Compare(c.documents[a].position, c.documents[b].position))
	}) {
		text, err := apply.Encode(c.documents[key].request, c.documents[key].directives)
		if err != nil {
			return nil, err
		}
		file.Content = append(file.Content, text...)
	}
	for _, s := range c.services {
		file.PullPolicies[s.app.GetMeta().GetName()] = s.pull
	}
	return file, nil
}

// labels returns the labels of a resource: the project's label, and those of the given labels that
// Argon can store.
func (c *converter) labels(key string, sets ...types.Labels) map[string]string {
	const reserved = 2 // for ComposeProjectLabel and ComposeVolumeLabel
	meta := &argonv1.Meta{Labels: map[string]string{}}
	for _, set := range sets {
		for _, name := range slices.Sorted(maps.Keys(set)) {
			if len(meta.GetLabels()) >= resource.MaxLabels-reserved ||
				resource.SetLabels("", meta, map[string]string{name: set[name]}, nil) != nil {
				c.warn(key+".labels", "%s is ignored, because it is invalid, too long, or beyond the first %d labels",
					name, resource.MaxLabels-reserved)
			}
		}
	}
	meta.Labels[apply.ComposeProjectLabel] = c.project.Name
	return meta.GetLabels()
}

// maxNameLength leaves space for the prefixes and suffixes of instances and shares.
const maxNameLength = 42

var invalidInName = regexp.MustCompile(`[^a-z0-9-]+`)

// resourceName joins words to a valid name. A long name is shortened and ends with a hash.
func resourceName(words ...string) string {
	full := strings.Join(words, "_")
	if name := sanitize(full); len(name) <= maxNameLength {
		return name
	}
	return hashedName(full, full)
}

// externalName returns the name in Argon of a resource that a project declares as external.
func externalName(name string) string {
	if resource.CheckName("", name) == nil {
		return name
	}
	return resourceName(name)
}

// hashedName returns a valid name that resembles text and is unique to an identity.
func hashedName(text, identity string) string {
	sum, name := sha256.Sum256([]byte(identity)), sanitize(text)
	suffix := fmt.Sprintf("-%x", sum[:4])
	return strings.TrimRight(name[:min(len(name), maxNameLength-len(suffix))], "-") + suffix
}

func sanitize(text string) string {
	return strings.Trim(invalidInName.ReplaceAllString(strings.ToLower(text), "-"), "-")
}

// report collects the differences from Docker Compose. A key is a path such as "services.db.ports".
type report struct{ warnings, errors []string }

// warn records a difference with which the project can still run.
func (r *report) warn(key, format string, args ...any) {
	r.warnings = append(r.warnings, key+": "+fmt.Sprintf(format, args...))
}

// fail records a difference that prevents the project from running.
func (r *report) fail(key, format string, args ...any) {
	r.errors = append(r.errors, key+": "+fmt.Sprintf(format, args...))
}

// check calls fail if err is not nil, and reports whether it is nil.
func (r *report) check(key string, err error) bool {
	if err != nil {
		r.fail(key, "%v", err)
	}
	return err == nil
}

// uint32 converts a number, and calls fail if it is out of range.
func (r *report) uint32(key string, n int64) uint32 {
	if n < 0 || n > math.MaxUint32 {
		r.fail(key, "value %d is out of range", n)
	}
	return uint32(n)
}

func sortedSet(list []string) []string { return slices.Compact(slices.Sorted(slices.Values(list))) }
