# A module that returns the cloud-init user data for each host of a cluster, on Debian or Ubuntu.

variable "members" {
  description = "The fixed address of each of the first hosts, by its name"
  type        = map(string)
}

variable "joins" {
  description = "For each later host, the URL and the token that `matriarchctl member add` has printed"
  type        = map(string)
  default     = {}
}

variable "passwords" {
  description = "Long random passwords, such as those of random_password. The cluster replaces them when all members run"
  type        = object({ superuser = string, replication = string, restapi = string, raft = string })
  sensitive   = true
}

variable "package" {
  description = "The .deb of matriarch"
  type        = object({ url = string, sha256 = string })
}

locals {
  servers = [for name in keys(var.members) : name if !startswith(name, "witness")]
}

output "user_data" {
  description = "By the name of the host"
  sensitive   = true
  value = {
    for name in keys(merge(var.members, var.joins)) : name => templatefile("${path.module}/cloud-init.yaml.tftpl", {
      name      = name
      members   = join(",", [for name, address in var.members : "${name}=${address}"])
      passwords = { for file, password in var.passwords : file => password if !contains(keys(var.joins), name) }
      token     = lookup(var.joins, name, null)
      is_first  = name == local.servers[0] && !contains(keys(var.joins), name)
      standbys  = length(local.servers) - 1
      package   = var.package
    })
  }
}
