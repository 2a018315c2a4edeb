package bus

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"log/slog"
	"os"
	"runtime/debug"

	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/host"
	"github.com/argon-cluster/argon/internal/host/sandbox"
)

// This file runs a broker as a child of the daemon. The nats-server neither bounds nor divides the CPU time and the memory that
// a client can make it use, and clients have crashed it. In a process of its own, all of that affects only the client's project.

// BrokerCommand is the argument with which this executable calls BrokerMain.
const BrokerCommand = "broker"

// A broker may use two cores, and an eighth of its server's memory or minBrokerMemory, whichever is more.
const (
	brokerCores         = "GOMAXPROCS=2"
	brokerMemoryDivisor = 8
	minBrokerMemory     = 1 << 30
)

// SpawnBroker is the BrokerFunc that runs a broker in a sandboxed process.
func SpawnBroker(ctx context.Context, control *os.File, log *slog.Logger) error {
	cmd := sandbox.Helper(ctx, BrokerCommand)
	cmd.Stdin, cmd.Env = control, append(cmd.Env, brokerCores)
	cmd.SysProcAttr.Setpgid = true // Only a process group names all threads at once.
	output, err := cmd.StderrPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		return fmt.Errorf("start the process: %w", err)
	}
	_ = unix.Setpriority(unix.PRIO_PGRP, cmd.Process.Pid, sandbox.ServiceNice) // This fails if the priority is already lower.
	// After the message of a crash, an empty line introduces the stacks of all goroutines, which can take megabytes.
	for lines := bufio.NewScanner(output); lines.Scan() && lines.Text() != ""; {
		log.Warn("a project's message broker reported a problem", "output", lines.Text())
	}
	_, _ = io.Copy(io.Discard, output) // This ends with the process.
	return cmd.Wait()
}

// BrokerMain is the main function of the process that SpawnBroker starts.
func BrokerMain(ctx context.Context, log *slog.Logger) error {
	memory := max(host.TotalMemory()/brokerMemoryDivisor, minBrokerMemory)
	if err := sandbox.Isolate(memory); err != nil {
		return err
	}
	debug.SetMemoryLimit(int64(memory / 2))
	return ServeBroker(ctx, os.Stdin, log)
}
