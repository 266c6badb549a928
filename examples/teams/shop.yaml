# The access of one team in three environments. See docs/teams.md.
roles:
  shop.devs:
    read: ["dev/shop/*", "staging/shop/*", "prod/shop/config/*", "prod/shop/flags/*"]
    write: ["dev/shop/*", "staging/shop/*", "prod/shop/flags/*"]
    # With single sign-on:
    # trust: [{issuer: corp, when: [groups=shop-devs]}]
apps:
  shop.dev:
    read: ["dev/shop/config/*", "dev/shop/secrets/*"]
    evaluate: ["dev/shop/flags/*"]
  shop.staging:
    read: ["staging/shop/config/*", "staging/shop/secrets/*"]
    evaluate: ["staging/shop/flags/*"]
  shop.prod:
    read: ["prod/shop/config/*", "prod/shop/secrets/*"]
    evaluate: ["prod/shop/flags/*"]
    # With workload identity:
    # trust: [{issuer: k8s, when: ["sub=system:serviceaccount:shop:web"]}]
users:
  shop.oncall: {roles: [shop.devs]}
prefixes:
  dev/shop/: {quota: 10MiB, history: 7d, secrets: ["secrets/*"]}
  dev/shop/flags/: {flags: shop-dev}
  staging/shop/: {quota: 10MiB, history: 30d, secrets: ["secrets/*"]}
  staging/shop/flags/: {flags: shop-staging}
  prod/shop/: {quota: 50MiB, history: 90d, secrets: ["secrets/*", usual]}
  prod/shop/flags/: {flags: shop-prod}
owns:
  names: ["shop.*"]
  prefixes: [dev/shop/, staging/shop/, prod/shop/]
