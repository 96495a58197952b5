INSERT INTO file_rows VALUES ($1)
