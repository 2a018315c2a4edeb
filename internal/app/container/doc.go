// Package container runs containers on this host. A container is a process with its image's files,
// its own namespaces, and resource limits.
//
// The package creates, starts, stops and finds containers, executes commands in them, and reads
// their logs. It does not decide which containers should run (see agent), manage images (rootfs
// unpacks them), or connect a container's network (see network).
//
// Example:
//
//	shim, err := helpers.Shim(dir)
//	setup, err := helpers.Setup(dir)
//	engine := container.New(container.Options{
//		Runner: runner, // the supervisor's runner for apps only: see proc.Split
//		Shim:   shim,
//		Setup:  setup,
//		Dir:    func(id string) string { return filepath.Join(dir, "programs", id) },
//	})
//	tree, err := rootfs.Open(imageDir) // or rootfs.Unpack
//	c, err := engine.Create(ctx, container.Spec{
//		ID: "web-3", Root: tree.Root, Args: tree.Args(nil), Env: tree.Config.Env,
//		User: tree.Config.User, WorkDir: tree.Config.WorkingDir, StopSignal: tree.Config.StopSignal,
//		Mounts: []container.Mount{
//			{Source: socketsDir, Target: "/run/argon", ReadOnly: true}, {Source: nbdSocket, Target: "/data"},
//		},
//		Files: []container.File{{Target: "/etc/resolv.conf", Data: nameservers}},
//	})
//	// The network namespace, /proc/PID/ns/net for c.PID(), now exists with only loopback.
//	err = c.Start(ctx)
//	<-c.Done()
//	exit, err := c.Exit()
//
// A restarted daemon adopts running containers with engine.Find or List, and has full control of
// them. An ID may be reused after its container has exited: the new container appends to the same
// log, and anything that the old one wrote outside its mounts is lost. The caller deletes the
// container's directory.
//
// The supervisor starts a shim for each container: a small program that runs as the init process of
// new namespaces. A setup helper mounts everything that the container needs in those namespaces,
// and runc creates the container, whose process is reparented to the shim. When the shim exits, or
// the supervisor kills it because the lease has ended, the kernel therefore kills every process in
// the container and releases its mounts, regardless of the state of any component. See
// docs/decisions/0043 for the rationale.
package container
