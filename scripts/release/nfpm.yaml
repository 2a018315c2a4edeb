# The Debian package. deb.sh prepares its files and sets the variables.
name: argon
version: ${VERSION}
version_schema: none
arch: ${ARCH}
section: admin
priority: optional
maintainer: The Argon authors <argon@localhost>
homepage: https://github.com/argon-cluster/argon
license: Apache-2.0
description: |
  cluster manager for virtual machines and containers
  Argon joins Linux servers into one cluster with replicated storage. When a
  server fails, its workloads continue on the others. A server that only votes
  needs no QEMU: install with --no-install-recommends there.
depends: [iproute2]
recommends:
  - ${QEMU}
  - ${FIRMWARE}
  - qemu-utils
  - runc
  - catatonit
  - e2fsprogs
  - xfsprogs
  - grub-common
  - smartmontools
  - swtpm
  - cryptsetup-bin
suggests: [nfs-ganesha-vfs]
contents:
  - { src: "${ROOT}/usr", dst: /usr, type: tree, expand: true }
scripts:
  postinstall: scripts/release/postinst
  preremove: scripts/release/prerm
deb:
  compression: xz
