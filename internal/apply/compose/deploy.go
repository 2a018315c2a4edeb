package compose

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/compose-spec/compose-go/v2/types"
	"github.com/dustin/go-humanize"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/schedule/appplan"
)

const (
	// defaultMemory is the memory limit of a service that sets none. Docker has no default limit, but quotas need one.
	defaultMemory = 2 << 30
	// defaultReservation is the memory that a server reserves for such a service. About 50 fit in 16 GiB.
	defaultReservation = 256 << 20
	// unlimitedRetries replaces the unbounded retries of "restart: on-failure" for a job.
	unlimitedRetries = 100
	// defaultCPUPeriod is the CFS period in microseconds, and defaultCPUShares the weight of cgroup v1.
	defaultCPUPeriod = 100_000
	defaultCPUShares = 1024
)

// isServer reports whether the project expects a service to keep running.
func (s *service) isServer(project *types.Project) bool {
	return len(s.Ports)+len(s.Expose) > 0 || s.routes() != nil || s.isAwaited(project, types.ServiceConditionHealthy)
}

// setMode decides between a replicated app, an app on every server and a job.
func (s *service) setMode(project *types.Project) {
	count := s.uint32(s.key("deploy.replicas"), int64(s.GetScale()))
	policy, attempts := s.restartPolicy()
	switch mode := s.Deploy.Mode; {
	case mode != "" && mode != "replicated" && mode != "global" && mode != "replicated-job":
		s.fail(s.key("deploy.mode"), "%s is not supported (want replicated, global or replicated-job)", mode)
	case count == 0:
		s.spec.Instances = &count
	case mode == "global":
		s.spec.Everywhere = true
	case mode == "replicated-job", s.isAwaited(project, types.ServiceConditionCompletedSuccessfully):
		s.spec.Job = &argonv1.Job{Tasks: count}
		if policy != "" && policy != types.RestartPolicyNo {
			s.spec.Job.Retries = cmp.Or(attempts, unlimitedRetries)
		}
		return
	case policy == types.RestartPolicyNo && !s.isServer(project):
		s.spec.Job = &argonv1.Job{Tasks: count}
		return
	default:
		s.spec.Instances = &count
	}
	switch {
	case policy == types.RestartPolicyOnFailure && attempts > 0:
		s.container.Restart = fmt.Sprintf("%s:%d", policy, attempts)
	case policy == types.RestartPolicyNo, policy == types.RestartPolicyOnFailure:
		s.container.Restart = policy
	case attempts > 0:
		s.warn(s.key("deploy.restart_policy"), "max_attempts is ignored, because it applies only to the condition on-failure")
	}
}

// restartPolicy returns the policy in the notation of the key "restart", and the maximum number of
// attempts, which is 0 if there is no limit.
func (s *service) restartPolicy() (policy string, attempts uint32) {
	policy, limit, limited := strings.Cut(s.Restart, ":")
	n, err := strconv.ParseUint(limit, 10, 32)
	if p := s.Deploy.RestartPolicy; p != nil {
		policy = cmp.Or(map[string]string{"none": types.RestartPolicyNo, "any": types.RestartPolicyAlways}[p.Condition], p.Condition)
		n = *cmp.Or(p.MaxAttempts, &n)
	}
	known := []string{"", types.RestartPolicyNo, types.RestartPolicyAlways, types.RestartPolicyOnFailure, types.RestartPolicyUnlessStopped}
	if limited && err != nil || !slices.Contains(known, policy) {
		s.fail(s.key("restart"), "invalid policy (want no, always, unless-stopped or on-failure[:COUNT])")
	}
	return policy, s.uint32(s.key("restart"), int64(n))
}

// isAwaited reports whether another service depends on this one with the given condition.
func (s *service) isAwaited(project *types.Project, condition string) bool {
	for _, other := range project.AllServices() {
		if other.DependsOn[s.Name].Condition == condition {
			return true
		}
	}
	return false
}

// count returns the number of instances or tasks, which is 0 for an app on every server.
func (s *service) count() uint32 { return s.spec.GetInstances() + s.spec.GetJob().GetTasks() }

func (s *service) setResources() {
	limits, c := cmp.Or(s.Deploy.Resources.Limits, &types.Resource{}), s.container
	s.template.MemoryBytes = wholeMiB(cmp.Or(limits.MemoryBytes, s.MemLimit))
	reservations := cmp.Or(s.Deploy.Resources.Reservations, &types.Resource{})
	c.MemoryReservationBytes = wholeMiB(cmp.Or(reservations.MemoryBytes, s.MemReservation))
	c.ShmBytes = uint64(s.ShmSize)
	if pids := cmp.Or(limits.Pids, s.PidsLimit); pids < 0 {
		c.PidsLimit = schema.LimitsAt(c, "pids_limit").GetUint32().GetLte()
	} else {
		c.PidsLimit = s.uint32(s.key("pids_limit"), pids)
	}
	if text, ok := s.StorageOpt["size"]; ok {
		var n types.UnitBytes
		s.check(s.key("storage_opt.size"), n.DecodeMapstructure(text))
		c.WritableLayerBytes = wholeMiB(n)
	}
	for _, name := range slices.Sorted(maps.Keys(s.Ulimits)) {
		u := s.Ulimits[name]
		c.Ulimits = append(c.Ulimits, &argonv1.Ulimit{
			Name: name, Soft: int64(cmp.Or(u.Single, u.Soft)), Hard: int64(cmp.Or(u.Single, u.Hard)),
		})
	}
	cpus := cmp.Or(float64(limits.NanoCPUs), float64(s.CPUS), float64(max(0, s.CPUQuota))/float64(cmp.Or(s.CPUPeriod, defaultCPUPeriod)))
	if cpus != 0 || s.CPUShares != 0 {
		s.template.Limits = &argonv1.Limits{
			CpuPercent: s.uint32(s.key("cpus"), int64(math.Ceil(math.Round(cpus*1e5)/1e3))), // Round first, because cpus is a float32.
			CpuWeight:  s.uint32(s.key("cpu_shares"), (s.CPUShares*100+defaultCPUShares-1)/defaultCPUShares),
		}
	}
}

// wholeMiB rounds a size up. A negative size, which Docker treats as unlimited, yields 0.
func wholeMiB(n types.UnitBytes) uint64 {
	return (uint64(max(0, n)) + resource.MiB - 1) / resource.MiB * resource.MiB
}

// applyDefaultMemory gives a memory limit and a reservation to the services that have no limit. As in Kubernetes, a
// service with only a limit reserves all of it.
func (c *converter) applyDefaultMemory() {
	var limited []string
	for _, s := range c.services {
		if s.template.GetMemoryBytes() == 0 {
			reserved := s.container.GetMemoryReservationBytes()
			s.template.MemoryBytes = max(cmp.Or(uint64(c.defaults.Memory), defaultMemory), reserved)
			s.container.MemoryReservationBytes = cmp.Or(reserved, defaultReservation)
			limited = append(limited, fmt.Sprintf("%s (%s)", s.Name, humanize.IBytes(s.template.GetMemoryBytes())))
		}
	}
	if len(limited) > 0 && c.defaults.Memory == 0 {
		c.warn("services", "a default memory limit applies to %s: set mem_limit to change it", strings.Join(limited, ", "))
	}
}

var labelConstraint = regexp.MustCompile(`^\s*node\.labels\.([^\s=!]+)\s*==\s*(\S+)\s*$`)

func (s *service) setPlacement() {
	s.spec.ServerLabels = map[string]string{}
	for _, constraint := range s.Deploy.Placement.Constraints {
		if m := labelConstraint.FindStringSubmatch(constraint); m != nil {
			s.spec.ServerLabels[m[1]] = m[2]
		} else {
			s.warn(s.key("deploy.placement.constraints"), "%q is ignored: only node.labels.KEY == VALUE is supported", constraint)
		}
	}
}

func (s *service) setUpdatePolicy() {
	update := cmp.Or(s.Deploy.UpdateConfig, &types.UpdateConfig{})
	switch update.Order {
	case "start-first":
		s.spec.UpdateOrder = argonv1.UpdateOrder_UPDATE_ORDER_START_FIRST
	case "stop-first":
		s.spec.UpdateOrder = argonv1.UpdateOrder_UPDATE_ORDER_STOP_FIRST
	}
	switch update.FailureAction {
	case "":
	case "rollback":
		s.spec.OnUpdateFailure = argonv1.OnUpdateFailure_ON_UPDATE_FAILURE_ROLLBACK
	case "pause":
		s.spec.OnUpdateFailure = argonv1.OnUpdateFailure_ON_UPDATE_FAILURE_PAUSE
	default:
		s.warn(s.key("deploy.update_config.failure_action"), "%s is ignored: a failed update pauses or rolls back", update.FailureAction)
	}
}

// stopFirstByDefault keeps an update from overlapping two instances, because Docker never does that unless it is asked to.
func (s *service) stopFirstByDefault() {
	if appplan.StartsFirst(s.spec) {
		s.spec.UpdateOrder = cmp.Or(s.spec.GetUpdateOrder(), argonv1.UpdateOrder_UPDATE_ORDER_STOP_FIRST)
	}
}
