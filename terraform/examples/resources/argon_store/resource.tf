resource "argon_store" "ceph" {
  name  = "ceph"
  disks = ["s1:/dev/sdb", "s2:/dev/sdb", "s3:/dev/sdb"]
}
