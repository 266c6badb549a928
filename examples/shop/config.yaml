# Sample configuration for the README's tour. Each value becomes one key, such as shop/db/pool.
currency: EUR
countries: [DE, FR, SE]
log-level: info
db:
  host: db1.example.com
  port: 5432
  pool: 10
checkout:
  guests: true
  payment-methods: [card, invoice, wallet]
  timeout: 10s
search:
  url: https://search.example.com
  page-size: 24
