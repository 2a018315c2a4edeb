// Package rootfs turns images of programs into directories that containers run on.
//
// What lives here: finding the image in what people have (an archive of `docker save` or
// skopeo, an OCI layout, a program, a tarball or a directory of files), writing it as one
// kind of archive, and unpacking it. What must not: where images are kept, and how they are
// run.
//
//	img, err := rootfs.Load(path, rootfs.LoadOptions{})   // whatever it is
//	defer img.Close()
//	err = img.Write(w)                                    // an archive, to be kept
//	tree, err := rootfs.Unpack(ctx, img, dir, most)       // once; then rootfs.Open(dir)
//	… container.Spec{Root: tree.Root, Args: tree.Args(nil), Env: tree.Config.Env, …}
//
// An image comes from anywhere. Whatever it holds, it changes nothing outside of its
// directory, and a damaged one leaves nothing behind.
package rootfs
