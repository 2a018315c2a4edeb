// Package rootfs unpacks container images into root file system directories.
//
// It loads an image from any supported source (a `docker save` or skopeo archive, an OCI layout, a
// static executable, or a tarball or directory of files), writes it in a single archive format, and
// unpacks it. Storing and running images happen elsewhere.
//
//	img, err := rootfs.Load(path, rootfs.LoadOptions{})   // detects the format
//	defer img.Close()
//	err = img.Write(w)                                    // an archive for storage
//	tree, err := rootfs.Unpack(ctx, img, dir, maxBytes, nil)   // once; later use rootfs.Open(dir)
//	… container.Spec{Root: tree.Root, Args: tree.Args(nil), Env: tree.Config.Env, …}
//
// Images are untrusted. Unpacking never changes anything outside the image's directory, and a
// damaged image leaves nothing behind.
package rootfs
