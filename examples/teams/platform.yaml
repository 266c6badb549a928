# The administrators, and the login that makes plans. See docs/teams.md.
whole_cluster: true
apps:
  platform.plan:
    inspect: ["*"]
users:
  # Replace vaylix with the name of your administrator.
  vaylix: {roles: [admin]}
owns:
  names: ["platform.*"]
