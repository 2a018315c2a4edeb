// Package container runs containers on this host: a program with the files of its image, its
// own view of the system, and limits.
//
// What lives here: making, starting, ending and finding containers, running more in them, and
// what they have printed. What must not: which are wanted (agent/), what images are and where
// they are kept (rootfs/ unpacks them), and what leads their network anywhere (network/).
//
// Use:
//
//	keeper, err := programs.Keeper(dir)
//	maker, err := programs.Maker(dir)
//	engine := container.New(container.Options{
//		Runner: programs, // the guard's, for programs only: see runtime.Split
//		Keeper: keeper,
//		Maker:  maker,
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
//	// Its network is there, with nothing but loopback in it: /proc/PID/ns/net, by c.PID().
//	err = c.Start(ctx)
//	<-c.Done()
//	exit, err := c.Exit()
//
// Another daemon takes it up with engine.Find or List, and has all of this as the first one
// had. An ID may be used again when its container has ended: then the log goes on, and what
// the container wrote outside of its mounts is gone. Remove removes the rest.
//
// The guard starts a keeper for each container: a small program, the first process of
// namespaces of its own. Another one, the maker, mounts all that the container needs there, and
// runc makes the container, which the keeper inherits. So when the keeper ends, or the guard ends it because the lease
// has ended, the kernel ends all that runs in the container and takes back what was mounted,
// whatever state anybody is in. docs/decisions/0043 says why it is so.
package container
