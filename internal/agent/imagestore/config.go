package imagestore

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/app/container/rootfs"
	"github.com/argon-cluster/argon/internal/image"
)

// These limits bound the size of an image's record in the catalog.
const (
	maxConfigBytes = 32 << 10
	maxTags        = 16
	maxTagLength   = 512
)

// honouredFields are the fields of an image's configuration that Argon applies or shows.
var honouredFields = []string{
	"User", "Env", "Entrypoint", "Cmd", "WorkingDir", "StopSignal", "ExposedPorts", "Volumes", "Labels", "Healthcheck",
	"Shell",
}

// buildFields matter only to builds or to Windows. Docker does not apply them to a container either.
var buildFields = []string{
	"OnBuild", "Image", "Hostname", "ArgsEscaped", "AttachStdin", "AttachStdout", "AttachStderr", "OpenStdin",
	"StdinOnce", "Tty",
}

// dockerConfig adds the fields that go-containerregistry lacks.
type dockerConfig struct {
	v1.Config
	Healthcheck struct {
		v1.HealthConfig
		StartInterval time.Duration
	}
}

// describe returns an image's configuration, tags and digest.
func describe(img *rootfs.Image) (image.AppInfo, error) {
	raw, err := img.RawConfigFile()
	if err != nil {
		return image.AppInfo{}, fmt.Errorf("read image configuration: %w", err)
	}
	config, err := parseConfig(raw)
	return image.AppInfo{Config: config, Tags: qualifiedTags(img.Tags), Digest: img.SourceDigest}, err
}

// qualifiedTags returns the valid tags in their canonical form. Podman saves the local image "web"
// as "localhost/web", so such an image gets both tags.
func qualifiedTags(given []string) (tags []string) {
	for _, text := range given {
		for _, text := range []string{text, strings.TrimPrefix(text, "localhost/")} {
			ref, err := image.ParseReference(text)
			if err == nil && ref.Tag != "" && len(ref.Tag) <= maxTagLength && len(tags) < maxTags && !slices.Contains(tags, ref.Tag) {
				tags = append(tags, ref.Tag)
			}
		}
	}
	return tags
}

// parseConfig converts an image's configuration file.
func parseConfig(raw []byte) (*argonv1.ImageConfig, error) {
	var typed struct{ Config dockerConfig }
	var untyped struct{ Config map[string]json.RawMessage }
	if err := json.Unmarshal(raw, &typed); err != nil {
		return nil, fmt.Errorf("parse image configuration: %w", err)
	}
	if err := json.Unmarshal(raw, &untyped); err != nil {
		return nil, fmt.Errorf("parse image configuration: %w", err)
	}
	c := typed.Config
	out := &argonv1.ImageConfig{
		User: c.User, Environment: c.Env, Entrypoint: c.Entrypoint, Command: c.Cmd, WorkDir: c.WorkingDir, StopSignal: c.StopSignal,
		ExposedPorts: slices.Sorted(maps.Keys(c.ExposedPorts)), Volumes: slices.Sorted(maps.Keys(c.Volumes)), Labels: c.Labels,
	}
	var err error
	if out.Health, err = healthCheckOf(c); err != nil {
		out.Warnings = append(out.Warnings, fmt.Sprintf("HEALTHCHECK is ignored: %v", err))
	}
	if fields := ignoredFields(untyped.Config); len(fields) > 0 {
		out.Warnings = append(out.Warnings, fmt.Sprintf("unsupported configuration fields are ignored: %.200q", strings.Join(fields, ", ")))
	}
	return fitToRecord(out)
}

// ignoredFields returns the unsupported fields that have a value.
func ignoredFields(config map[string]json.RawMessage) (fields []string) {
	known := slices.Concat(honouredFields, buildFields)
	for field, value := range config {
		isZero := slices.Contains([]string{"null", "false", "0", `""`, "[]", "{}"}, string(value))
		if !isZero && !slices.ContainsFunc(known, func(k string) bool { return strings.EqualFold(k, field) }) {
			fields = append(fields, field)
		}
	}
	slices.Sort(fields)
	return fields
}

// fitToRecord drops the labels and the environment if the configuration is too large. Containers
// read their environment from the image itself.
func fitToRecord(c *argonv1.ImageConfig) (*argonv1.ImageConfig, error) {
	if proto.Size(c) > maxConfigBytes {
		c.Labels, c.Environment = nil, nil
		c.Warnings = append(c.Warnings, "the labels and the environment are too large to show; the environment still applies")
	}
	if proto.Size(c) > maxConfigBytes {
		return nil, fmt.Errorf("the image's configuration exceeds %d KiB without its labels and environment", maxConfigBytes>>10)
	}
	return c, nil
}

// These are Docker's defaults for HEALTHCHECK.
const (
	defaultProbeInterval = 30 * time.Second
	defaultProbeTimeout  = 30 * time.Second
	defaultProbeRetries  = 3
)

// healthCheckOf converts HEALTHCHECK. It returns nil if the image has none.
func healthCheckOf(c dockerConfig) (*argonv1.HealthCheck, error) {
	h := c.Healthcheck
	switch {
	case len(h.Test) == 0 || h.Test[0] == "NONE":
		return nil, nil
	case len(h.Test) == 1 || h.Test[0] != "CMD" && h.Test[0] != "CMD-SHELL":
		return nil, fmt.Errorf("invalid test %.40q (want CMD or CMD-SHELL, and a command)", h.Test[0])
	case min(h.Interval, h.Timeout, h.StartPeriod, h.StartInterval) < 0 || h.Retries < 0 || h.Retries > math.MaxInt32:
		return nil, errors.New("a duration or the retry count is out of range")
	}
	check := &argonv1.HealthCheck{
		Command: h.Test[1:], Retries: uint32(cmp.Or(h.Retries, defaultProbeRetries)),
		Interval: durationpb.New(cmp.Or(h.Interval, defaultProbeInterval)), Timeout: durationpb.New(cmp.Or(h.Timeout, defaultProbeTimeout)),
	}
	if h.Test[0] == "CMD-SHELL" {
		if len(c.Shell) == 0 {
			c.Shell = []string{"/bin/sh", "-c"}
		}
		check.Command = slices.Concat(c.Shell, check.Command)
	}
	if h.StartPeriod > 0 {
		check.StartPeriod = durationpb.New(h.StartPeriod)
	}
	if h.StartInterval > 0 {
		check.StartInterval = durationpb.New(h.StartInterval)
	}
	return check, nil
}
