package appplan

import (
	"errors"
	"slices"
	"time"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// DrainTime is how long an instance keeps running after it was withdrawn from load balancing. With
// MinHealthyTime, it adds up to the TTL of DNS answers, so a cached answer lists a running instance.
const DrainTime = 2 * time.Second

// Serving reports whether an instance should receive new connections.
func Serving(m *catalogv1.Machine) bool {
	return record.Healthy(m) && record.ToRun(m) && m.GetInstanceOf().GetWithdrawn() == nil
}

// CheckStartFirst returns the reason why an app cannot run an additional instance during an update.
func CheckStartFirst(s *argonv1.AppSpec) error {
	fixed := func(n *argonv1.NetworkInterface) bool { return n.GetMac() != "" || len(n.GetAddresses()) > 0 }
	switch {
	case s.GetSingleton():
		return errors.New("a singleton never runs two instances")
	case s.GetEverywhere():
		return errors.New("the app runs exactly one instance on every server")
	case len(s.GetVolumes()) > 0:
		return errors.New("two instances cannot mount the same volume")
	case slices.ContainsFunc(s.GetTemplate().GetNetworks(), fixed):
		return errors.New("two instances cannot have the same IP or MAC address")
	}
	return nil
}

// StartsFirst reports whether an update should start an additional instance before it stops any.
// By default, that excludes apps that may assume exclusive use of a share or a device, and apps whose
// configuration depends on the instance number.
func StartsFirst(s *argonv1.AppSpec) bool {
	if s.GetJob() != nil || CheckStartFirst(s) != nil {
		return false
	}
	if order := s.GetUpdateOrder(); order != argonv1.UpdateOrder_UPDATE_ORDER_UNSPECIFIED {
		return order == argonv1.UpdateOrder_UPDATE_ORDER_START_FIRST
	}
	c := s.GetTemplate().GetContainer()
	writable := func(m *argonv1.ShareMount) bool { return !m.GetReadOnly() }
	numbered := func(text string) bool { return expandInstance(text, 1) != text }
	return len(c.GetDevices()) == 0 && !c.GetHostNetwork() && !slices.ContainsFunc(s.GetTemplate().GetShares(), writable) &&
		!slices.ContainsFunc(slices.Concat(c.GetCommand(), c.GetArguments(), c.GetEnvironment(), []string{c.GetHostname()}), numbered)
}

// SurgeNumber returns the number of the additional instance that runs during a start-first update.
func SurgeNumber(s *argonv1.AppSpec) uint32 { return s.GetInstances() + 1 }

// AwaitsImage reports whether an instance's server has yet to unpack the image of the next revision.
func AwaitsImage(m *catalogv1.Machine) bool {
	next, prepared := m.GetInstanceOf().GetNextImageId(), m.GetStatus().GetPreparedImage()
	return next != "" && (prepared.GetImageId() != next || prepared.GetError() != "")
}
