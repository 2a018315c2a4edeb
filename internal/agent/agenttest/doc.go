// Package agenttest provides a catalog on a real etcd for the tests of the agent and its reconcilers.
//
// The simulated hosts that run complete agents are in the tests of package agent.
package agenttest
