package compose

import (
	"cmp"
	"maps"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/compose-spec/compose-go/v2/types"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/host/runopts"
)

// service is a Compose service together with the app that it becomes.
type service struct {
	*report
	types.ServiceConfig
	app *argonv1.App
	// spec, template and container are parts of app.
	spec      *argonv1.AppSpec
	template  *argonv1.MachineSpec
	container *argonv1.Container
	pull      argonv1.PullPolicy
	// awaits holds the services that complete before this one starts, including indirect dependencies.
	awaits map[string]bool
}

// key returns the path of the service, or of a key in it.
func (s *service) key(keys ...string) string {
	return strings.Join(append([]string{"services", s.Name}, keys...), ".")
}

// newService translates the keys of a service that need no other resource.
func (c *converter) newService(config types.ServiceConfig, awaits map[string]bool) *service {
	config.Deploy = cmp.Or(config.Deploy, &types.DeployConfig{})
	s := &service{report: &c.report, ServiceConfig: config, awaits: awaits, container: &argonv1.Container{}}
	s.template = &argonv1.MachineSpec{Container: s.container}
	s.spec = &argonv1.AppSpec{Template: s.template}
	s.app = &argonv1.App{
		Meta: &argonv1.Meta{
			Name:   resourceName(c.project.Name, s.Name),
			Labels: c.labels(s.key(), s.Labels, s.Deploy.Labels),
		},
		Spec: s.spec,
	}
	s.setImage(c.project.Name)
	s.setProcess()
	s.setNameResolution()
	s.setSecurity()
	s.setMode(c.project)
	s.setHealthCheck()
	s.setDependencies(c.project)
	s.setResources()
	s.setPlacement()
	s.setUpdatePolicy()
	s.setPorts()
	return s
}

func (s *service) setImage(project string) {
	s.container.ImageId = cmp.Or(s.Image, project+"-"+strings.ToLower(s.Name)+":latest") // the name that "docker compose build" uses
	if s.Build != nil {
		s.warn(s.key("build"), "Argon does not build images: push or import the image %s", s.container.GetImageId())
	}
	switch policy := s.PullPolicy; {
	case s.Image == "", policy == types.PullPolicyNever, policy == types.PullPolicyBuild:
		s.pull = argonv1.PullPolicy_PULL_POLICY_NEVER
	case policy == types.PullPolicyAlways:
		s.pull = argonv1.PullPolicy_PULL_POLICY_ALWAYS
	case policy == "", policy == types.PullPolicyMissing, policy == types.PullPolicyIfNotPresent:
		s.pull = argonv1.PullPolicy_PULL_POLICY_MISSING
	default:
		s.warn(s.key("pull_policy"), "%s is ignored: every apply checks the registry for a new image", policy)
	}
}

func (s *service) setProcess() {
	c := s.container
	c.Command, c.Arguments = s.Entrypoint, s.Command
	if s.Entrypoint != nil && strings.Join(s.Entrypoint, "") == "" { // This removes the image's entrypoint.
		if c.Command, c.Arguments = s.Command, nil; len(s.Command) == 0 {
			s.fail(s.key("entrypoint"), "an empty entrypoint requires a command")
		}
	} else if s.Entrypoint == nil && s.Command != nil && len(s.Command) == 0 {
		s.warn(s.key("command"), "an empty command is ignored: set entrypoint to drop the image's command")
	}
	c.Environment = s.Environment.ToMapping().Values()
	c.User, c.AdditionalGroups, c.WorkDir = s.User, s.GroupAdd, s.WorkingDir
	c.Init, c.Terminal, c.StdinOpen, c.StopSignal = s.Init != nil && *s.Init, s.Tty, s.StdinOpen, s.StopSignal
	timeout := defaultStopTimeout
	if s.StopGracePeriod != nil {
		timeout = max(time.Second, time.Duration(*s.StopGracePeriod).Round(time.Second))
	}
	s.template.StopTimeout = durationpb.New(timeout)
}

// The defaults of the Compose specification.
const (
	defaultStopTimeout   = 10 * time.Second
	defaultProbeInterval = 30 * time.Second
	defaultProbeTimeout  = 30 * time.Second
)

func (s *service) setNameResolution() {
	c := s.container
	c.Hostname, c.DomainName = s.Hostname, s.DomainName
	c.DnsServers, c.DnsSearch, c.DnsOptions = s.DNS, s.DNSSearch, s.DNSOpts
	for _, name := range slices.Sorted(maps.Keys(s.ExtraHosts)) {
		for _, address := range s.ExtraHosts[name] {
			c.ExtraHosts = append(c.ExtraHosts, &argonv1.HostEntry{Name: name, Address: address})
		}
	}
}

func (s *service) setSecurity() {
	c := s.container
	c.ReadOnly, c.Sysctls = s.ReadOnly, s.Sysctls
	for _, name := range s.CapAdd {
		name = runopts.CapabilityName(name)
		if err := runopts.CheckAddCapability(name); err != nil {
			s.warn(s.key("cap_add"), "ignored: %v", err)
		} else {
			c.Capabilities = sortedSet(append(c.Capabilities, name))
		}
	}
	for _, name := range s.CapDrop {
		c.DropCapabilities = sortedSet(append(c.DropCapabilities, runopts.CapabilityName(name)))
	}
	for _, option := range s.SecurityOpt {
		switch strings.Replace(option, "=", ":", 1) {
		case "no-new-privileges", "no-new-privileges:true":
			c.NoNewPrivileges = true
		case "no-new-privileges:false":
		default:
			s.warn(s.key("security_opt"),
				"%s is ignored: all containers have the same seccomp profile, and no AppArmor or SELinux profile", option)
		}
	}
	for _, d := range s.Devices {
		readOnly := d.Permissions != "" && !strings.Contains(d.Permissions, "w")
		c.Devices = append(c.Devices, &argonv1.ContainerDevice{
			HostPath: path.Clean(d.Source), Path: path.Clean(cmp.Or(d.Target, d.Source)), ReadOnly: readOnly,
		})
	}
}

// setHealthCheck keeps an unhealthy instance running, as Docker does. That also applies to the image's HEALTHCHECK.
func (s *service) setHealthCheck() {
	h := cmp.Or(s.HealthCheck, &types.HealthCheckConfig{})
	if h.Disable || len(h.Test) > 0 && h.Test[0] == "NONE" {
		s.container.Health = &argonv1.HealthCheck{Disabled: true}
		return
	}
	check := &argonv1.HealthCheck{
		Interval: duration(h.Interval), Timeout: duration(h.Timeout), StartPeriod: duration(h.StartPeriod),
		StartInterval: duration(h.StartInterval),
	}
	if h.Retries != nil {
		check.Retries = s.uint32(s.key("healthcheck.retries"), int64(*h.Retries))
	}
	if len(h.Test) > 0 {
		if check.Command = h.Test[1:]; h.Test[0] == "CMD-SHELL" {
			check.Command = append([]string{"/bin/sh", "-c"}, h.Test[1:]...)
		}
		check.Interval = cmp.Or(check.GetInterval(), durationpb.New(defaultProbeInterval))
		check.Timeout = cmp.Or(check.GetTimeout(), durationpb.New(defaultProbeTimeout))
	}
	if proto.Size(check) > 0 || s.spec.GetJob() == nil { // Any option would make a job run the image's check.
		check.NoRestart = true
		s.container.Health = check
	}
}

// duration returns nil for a duration that is unset or zero.
func duration(d *types.Duration) *durationpb.Duration {
	if d == nil || *d == 0 {
		return nil
	}
	return durationpb.New(time.Duration(*d))
}

var dependencyConditions = map[string]argonv1.DependencyCondition{
	types.ServiceConditionStarted:               argonv1.DependencyCondition_DEPENDENCY_CONDITION_STARTED,
	types.ServiceConditionHealthy:               argonv1.DependencyCondition_DEPENDENCY_CONDITION_HEALTHY,
	types.ServiceConditionCompletedSuccessfully: argonv1.DependencyCondition_DEPENDENCY_CONDITION_COMPLETED,
}

func (s *service) setDependencies(project *types.Project) {
	for _, name := range slices.Sorted(maps.Keys(s.DependsOn)) {
		d, other := s.DependsOn[name], project.Services[name]
		s.spec.DependsOn = append(s.spec.DependsOn, &argonv1.AppDependency{
			App: resourceName(project.Name, name), Condition: dependencyConditions[d.Condition],
			Optional: !d.Required || other.GetScale() == 0,
		})
	}
}
