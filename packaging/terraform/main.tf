# A module that returns the cloud-init user data for each host of a cluster, on Debian or Ubuntu.

variable "members" {
  description = "The fixed address of each host by its name"
  type        = map(string)
}

variable "passwords" {
  description = "Long random passwords, such as those of random_password"
  type        = object({ superuser = string, replication = string, restapi = string, raft = string })
  sensitive   = true
}

variable "package" {
  description = "The .deb of matriarch"
  type        = object({ url = string, sha256 = string })
}

output "user_data" {
  description = "By the name of the host"
  sensitive   = true
  value = {
    for name in keys(var.members) : name => templatefile("${path.module}/cloud-init.yaml.tftpl", {
      name      = name
      members   = join(",", [for name, address in var.members : "${name}=${address}"])
      passwords = var.passwords
      package   = var.package
    })
  }
}
